//! A child process that runs one library.
//!
//! It reads `<library> <port> <clients> <tasks> <milliseconds> <workload>-<id>` lines, and answers
//! each with the fields of a [`Measurement`]. A handoff needs only the first. For arrivals, the line
//! continues with their [`Schedule`].

use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::Context;

use crate::Result;
use crate::arrivals::Schedule;
use crate::table::{Library, Program, Row, Target};
use crate::workload::Measurement;

/// Precedes the port of a cluster node.
pub const CLUSTER_PREFIX: &str = "cluster:";
const ROOT: &str = env!("CARGO_MANIFEST_DIR");

pub struct Runner {
    child: Child,
    stdout: BufReader<ChildStdout>,
}

impl Runner {
    pub fn start(program: Program) -> Result<Self> {
        let script = match program {
            Program::RustWithFred => "exec target/compare-fred --runner",
            Program::RustWithRedis => "exec target/compare-redis --runner",
            Program::Go => "exec target/compare-go",
            Program::Java => "cd java && exec java -cp 'target/dependency/*' Compare.java",
        };
        let build = match program {
            Program::Go => "cd go && go build -o ../target/compare-go",
            Program::Java => "cd java && mvn -q dependency:copy-dependencies",
            Program::RustWithFred | Program::RustWithRedis => "true",
        };
        anyhow::ensure!(shell(build).status()?.success(), "`{build}` failed");
        let mut child = shell(script).stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?;
        let stdout = BufReader::new(child.stdout.take().context("no stdout")?);
        Ok(Self { child, stdout })
    }

    pub fn run(
        &mut self,
        library: &Library,
        port: u16,
        row: &Row,
        length: Duration,
        schedule: &Schedule,
    ) -> Result<Measurement> {
        let workload = library.workload(row).context("unsupported workload")?;
        let workload = serde_json::to_string(&workload)?.replace('"', "");
        let prefix = match row.target {
            Target::Cluster => CLUSTER_PREFIX,
            Target::Server | Target::DistantServer => "",
        };
        // A new name each time, because cancelled tasks can leave locks held.
        let request = format!(
            "{} {prefix}{port} {} {} {} {workload}-{:x}{schedule}\n",
            library.id,
            row.clients,
            row.tasks,
            length.as_millis(),
            fastrand::u32(..)
        );
        self.child.stdin.as_mut().context("no stdin")?.write_all(request.as_bytes())?;
        let mut reply = String::new();
        self.stdout.read_line(&mut reply)?;
        let mut fields = reply.trim().split(' ');
        let mut next = || fields.next().map_or(Ok(f64::NAN), str::parse);
        Ok(Measurement {
            result: next()?,
            p50_wait_micros: next()?,
            p99_wait_micros: next()?,
            fairness: next()?,
        })
    }
}

impl Drop for Runner {
    /// The runner exits when its stdin is closed.
    fn drop(&mut self) {
        drop(self.child.stdin.take());
        let _ = self.child.wait();
    }
}

fn shell(script: &str) -> Command {
    let mut command = Command::new("sh");
    command.args(["-c", script]).current_dir(ROOT);
    command
}
