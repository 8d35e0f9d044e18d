//! Receives the signals that are forwarded to the command.

use std::fs::{self, File};
use std::time::Duration;

use rustix::process::{Signal, getpgrp};
use rustix::termios::tcgetpgrp;
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{Instant, timeout_at};

use crate::exit::{self, CliError, Result};

const FORWARDED: [Signal; 6] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::USR1,
    Signal::USR2,
];
/// A terminal signal received this soon after the spawn may predate the command.
const STARTUP_WINDOW: Duration = Duration::from_millis(50);
/// A signal to the whole process group can end the command before this process has received it.
const DELIVERY_TIME: Duration = Duration::from_millis(100);

/// The stream of signals that this process handles.
pub struct Signals {
    receiver: UnboundedReceiver<Signal>,
    has_seen_sigterm: bool,
    interruption: Option<Signal>,
}

impl Signals {
    /// Installs the handlers. Signals that are ignored, for example under `nohup`, stay ignored in
    /// this process and in the command.
    pub fn install() -> Result<Self> {
        let ignored = ignored_mask()?;
        let (sender, receiver) = unbounded_channel();
        for signal in FORWARDED {
            if ignored & (1 << (signal.as_raw() - 1)) != 0 {
                continue;
            }
            let mut stream = unix::signal(SignalKind::from_raw(signal.as_raw()))?;
            let sender = sender.clone();
            tokio::spawn(async move {
                while stream.recv().await.is_some() && sender.send(signal).is_ok() {}
            });
        }
        Ok(Self {
            receiver,
            has_seen_sigterm: false,
            interruption: None,
        })
    }

    /// Waits for the next signal. Never completes if all signals are ignored.
    pub async fn recv(&mut self) -> Signal {
        match self.receiver.recv().await {
            Some(signal) => {
                self.has_seen_sigterm |= signal == Signal::TERM;
                if asks_to_stop(signal) {
                    self.interruption = Some(signal);
                }
                signal
            }
            None => std::future::pending().await,
        }
    }

    pub fn has_seen_sigterm(&self) -> bool {
        self.has_seen_sigterm
    }

    /// Returns the latest signal that has asked the command to stop.
    ///
    /// If there has been none, waits up to [`DELIVERY_TIME`] for one. It consumes every signal that
    /// it receives meanwhile, so call it only after the command has exited.
    pub async fn interruption(&mut self) -> Option<Signal> {
        let deadline = Instant::now() + DELIVERY_TIME;
        while self.interruption.is_none() && timeout_at(deadline, self.recv()).await.is_ok() {}
        self.interruption
    }
}

/// The meaning of the other forwarded signals is specific to the command.
pub fn asks_to_stop(signal: Signal) -> bool {
    ![Signal::USR1, Signal::USR2].contains(&signal)
}

/// Returns whether the terminal has already sent the signal to the whole foreground group.
pub fn was_sent_by_terminal(signal: Signal, command_started: Instant) -> bool {
    [Signal::INT, Signal::QUIT].contains(&signal)
        && command_started.elapsed() > STARTUP_WINDOW
        && is_in_foreground()
}

fn is_in_foreground() -> bool {
    File::open("/dev/tty").is_ok_and(|terminal| tcgetpgrp(terminal) == Ok(getpgrp()))
}

/// Returns a mask in which bit `n - 1` is set if signal `n` is ignored.
fn ignored_mask() -> Result<u64> {
    let status = fs::read_to_string("/proc/self/status").map_err(|error| {
        let message = format!("cannot read /proc/self/status: {error} (`run` requires Linux)");
        CliError::new(exit::ERROR, message)
    })?;
    Ok(status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok())
        .unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn stop_signal_interrupts_for_a_tenth_of_a_second() {
        for (signal, millis, expected) in [
            (Signal::TERM, 90, Some(Signal::TERM)),
            (Signal::TERM, 110, None),
            (Signal::USR1, 90, None),
        ] {
            let (sender, receiver) = unbounded_channel();
            let mut signals = Signals {
                receiver,
                has_seen_sigterm: false,
                interruption: None,
            };
            let send = async {
                sleep(Duration::from_millis(millis)).await;
                sender.send(signal).unwrap();
            };
            let (interruption, ()) = tokio::join!(signals.interruption(), send);
            assert_eq!(interruption, expected, "{signal:?} after {millis} ms");
            assert_eq!(signals.receiver.is_empty(), millis < 100);
        }
    }
}
