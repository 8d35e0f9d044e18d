//! CPU time and memory from Linux's `/proc`, which also answers while a server is overloaded.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::time::{ClockId, clock_gettime};

/// Adds up the CPU time of the main threads of processes that come and go.
pub struct CpuMeter {
    by_pid: BTreeMap<u32, Duration>,
}

impl CpuMeter {
    pub fn new() -> Result<Self> {
        ensure!(
            cpu_time(std::process::id()).is_some(),
            "this benchmark needs Linux's /proc/PID/schedstat"
        );
        Ok(Self {
            by_pid: BTreeMap::new(),
        })
    }

    /// A process that has exited counts with its last reading.
    pub fn read(&mut self, pids: impl IntoIterator<Item = u32>) -> Duration {
        self.by_pid
            .extend(pids.into_iter().filter_map(|pid| Some((pid, cpu_time(pid)?))));
        self.by_pid.values().sum()
    }
}

fn cpu_time(pid: u32) -> Option<Duration> {
    let stats = fs::read_to_string(format!("/proc/{pid}/schedstat")).ok()?;
    stats.split(' ').next()?.parse().ok().map(Duration::from_nanos)
}

pub fn own_cpu_time() -> Duration {
    let time = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Returns the most memory that this process has had resident.
pub fn peak_bytes() -> Result<u64> {
    let status = fs::read_to_string("/proc/self/status")?;
    let kib = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
    Ok(1024 * kib.context("/proc/self/status has no VmHWM")?.parse::<u64>()?)
}
