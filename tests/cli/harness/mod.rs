//! Drives the binary as a user would. Start with [`Fixture`]. Child processes are killed on drop.

use std::process::Stdio;
use std::time::Duration;

use anyhow::Context;
use lockwright::Client;
use support::server::{Server, signal};
use support::time::{TEST_TIMEOUT, with_timeout, within};
use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::net::TcpSocket;
use tokio::process::{Child, ChildStdout, Command};

use crate::Result;

pub mod browser;
pub mod dashboard;
pub mod terminal;

pub const LEASE: Duration = Duration::from_secs(5);
pub const PROGRAM: &str = env!("CARGO_BIN_EXE_lockwright");

/// A Redis server, and a library client named `web-3` that competes with the binary.
pub struct Fixture {
    pub server: Server,
    pub client: Client,
}

impl Fixture {
    pub async fn new() -> Result<Self> {
        let server = Server::start();
        let client = Client::connect(server.url()).name("web-3").lease(LEASE).await?;
        Ok(Self { server, client })
    }

    /// Splits `args` at spaces. Everything after ` -- ` is run as a shell script.
    pub fn command(&self, args: &str) -> Command {
        let (args, script) = args.split_once(" -- ").unwrap_or((args, ""));
        // Tests started as a background job inherit an ignored SIGINT.
        let mut command = Command::new("env");
        command.args(["--default-signal", PROGRAM]).args(args.split(' '));
        if !script.is_empty() {
            command.args(["--", "sh", "-c", script]);
        }
        let url = format!("{}?lease={}s", self.server.url(), LEASE.as_secs());
        command
            .env("LOCKWRIGHT_URL", url)
            .kill_on_drop(true)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        command
    }

    /// Runs the binary to completion.
    pub async fn run(&self, args: &str) -> Result<Outcome> {
        Outcome::of(self.command(args).spawn()?).await
    }

    /// Starts the binary and waits for its first line of output.
    pub async fn start(&self, args: &str) -> Result<Running> {
        Running::start(&mut self.command(args)).await
    }

    /// Starts two runs whose nested runs wait for each other's locks.
    pub async fn start_deadlock(&self) -> Result<[Running; 2]> {
        let start = async |own: &str, other: &str| {
            let script = format!(
                "echo ready; until '{PROGRAM}' ls {other} >/dev/null 2>&1; do sleep 0.1; done; \
                 '{PROGRAM}' run {other} -- true"
            );
            self.start(&format!("run {own} -- {script}")).await
        };
        Ok([
            start("order:7", "stock:9").await?,
            start("stock:9", "order:7").await?,
        ])
    }
}

#[derive(Debug)]
pub struct Outcome {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
}

impl Outcome {
    pub async fn of(child: Child) -> Result<Self> {
        // A command such as `doctor` can sit out several timeouts of its own.
        let output = within(3 * TEST_TIMEOUT, child.wait_with_output()).await?;
        Ok(Self {
            code: output.status.code(),
            stdout: String::from_utf8(output.stdout)?,
            stderr: String::from_utf8(output.stderr)?,
        })
    }

    #[track_caller]
    pub fn assert_code(&self, code: i32) -> &Self {
        assert_eq!(self.code, Some(code), "{self:?}");
        self
    }

    #[track_caller]
    pub fn assert_stdout(&self, text: &str) -> &Self {
        assert!(self.stdout.contains(text), "expected {text:?}: {self:?}");
        self
    }

    #[track_caller]
    pub fn assert_error(&self, code: i32, text: &str) {
        self.assert_code(code);
        assert!(self.stderr.contains(text), "expected {text:?}: {self:?}");
    }
}

/// A process that has printed at least one line.
pub struct Running {
    pub child: Child,
    /// The line read most recently.
    pub line: String,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl Running {
    pub async fn start(command: &mut Command) -> Result<Self> {
        let mut child = command.kill_on_drop(true).stdout(Stdio::piped()).spawn()?;
        let stdout = BufReader::new(child.stdout.take().expect("piped stdout")).lines();
        let mut running = Self {
            child,
            line: String::new(),
            stdout,
        };
        running.next_line().await?;
        Ok(running)
    }

    pub async fn next_line(&mut self) -> Result<&str> {
        let line = with_timeout("a line of output", self.stdout.next_line()).await?;
        self.line = line.context("the process closed stdout")?;
        Ok(&self.line)
    }

    pub fn signal(&self, name: &str) {
        signal(self.child.id().expect("the process is running"), name);
    }

    pub async fn wait(self) -> Result<Outcome> {
        Outcome::of(self.child).await
    }
}

/// Reserves a loopback port that refuses connections.
pub fn closed_port() -> Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.bind("127.0.0.1:0".parse()?)?;
    Ok(socket)
}
