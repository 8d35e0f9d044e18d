//! Runs the binary in a pseudo-terminal, using `script`.

use std::process::Stdio;

use support::time::TEST_TIMEOUT;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::{Fixture, PROGRAM};
use crate::Result;

pub const CTRL_C: &str = "\x03";

pub struct Terminal {
    child: Child,
    /// The output read so far.
    pub screen: String,
}

impl Terminal {
    /// Runs `script` under the lock `a`, then prints `code <exit code>`.
    pub fn start(fixture: &Fixture, script: &str) -> Result<Self> {
        let command = r#"trap : INT; "$PROGRAM" run a -- sh -c "$SCRIPT"; echo code $?"#;
        let child = Command::new("env")
            .args(["--default-signal", "script", "-qc", command, "/dev/null"])
            .env("LOCKWRIGHT_URL", fixture.server.url())
            .env("PROGRAM", PROGRAM)
            .env("SCRIPT", script)
            .kill_on_drop(true)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        Ok(Self {
            child,
            screen: String::new(),
        })
    }

    pub async fn press(&mut self, keys: &str) -> Result {
        let stdin = self.child.stdin.as_mut().expect("piped stdin");
        Ok(stdin.write_all(keys.as_bytes()).await?)
    }

    pub async fn wait_for(&mut self, text: &str) -> Result {
        let stdout = self.child.stdout.as_mut().expect("piped stdout");
        while !self.screen.contains(text) {
            let mut buffer = [0; 1000];
            let Ok(Ok(count @ 1..)) = timeout(TEST_TIMEOUT, stdout.read(&mut buffer)).await else {
                anyhow::bail!("expected {text:?} in {:?}", self.screen);
            };
            self.screen += &String::from_utf8_lossy(&buffer[..count]);
        }
        Ok(())
    }
}
