//! An example that runs until it is told to stop.

use anyhow::{Context, Result};
use support::server::signal;
use support::time::with_timeout;
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};

pub struct Process {
    pub child: Child,
    pub stdout: Lines<BufReader<ChildStdout>>,
}

impl Process {
    pub fn spawn(command: std::process::Command) -> Result<Self> {
        let mut child = Command::from(command).kill_on_drop(true).spawn()?;
        let stdout = BufReader::new(child.stdout.take().context("no stdout")?).lines();
        Ok(Self { child, stdout })
    }

    pub async fn next_line(&mut self) -> Result<String> {
        let line = with_timeout("a line", self.stdout.next_line()).await?;
        line.context("the example has exited")
    }

    pub fn signal(&self, name: &str) {
        signal(self.child.id().expect("a running process"), name);
    }

    /// Waits for a successful exit, and returns the remaining output.
    pub async fn finish(mut self) -> Result<Vec<String>> {
        let mut lines = Vec::new();
        while let Some(line) = with_timeout("the exit", self.stdout.next_line()).await? {
            lines.push(line);
        }
        assert!(self.child.wait().await?.success(), "{lines:?}");
        Ok(lines)
    }
}
