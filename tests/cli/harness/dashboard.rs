//! A running `lockwright dashboard`.

use std::process::Stdio;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::Value;
use support::http::{JSON, Response, request};
use tokio::process::Command;

use super::browser::Browser;
use super::{PROGRAM, Running};
use crate::Result;

pub struct Dashboard {
    pub process: Running,
    pub port: u16,
}

impl Dashboard {
    pub async fn start(url: &str) -> Result<Self> {
        Self::start_with(&mut Self::command(url, "127.0.0.1:0")).await
    }

    pub fn command(url: &str, address: &str) -> Command {
        let mut command = Command::new(PROGRAM);
        command
            .args(["dashboard", "--url", url, "--listen", address])
            .stderr(Stdio::null());
        command
    }

    pub async fn start_with(command: &mut Command) -> Result<Self> {
        let process = Running::start(command).await?;
        let port = process.line.rsplit([':', '/']).nth(1).expect("a port in the URL").parse()?;
        Ok(Self { process, port })
    }

    /// Returns the query string of the printed URL, with its `?`.
    pub fn query(&self) -> &str {
        self.process.line.rsplit('/').next().expect("a path in the URL")
    }

    /// Opens the printed URL. `path` is `/`, or `/#/NAME` to open a lock.
    pub async fn open(&self, path: &str) -> Result<Browser> {
        Browser::open(&format!("{}{}", self.process.line, &path[1..])).await
    }

    pub async fn get(&self, path: &str) -> Result<Response> {
        self.request(&format!("GET {path}"), JSON, "").await
    }

    /// Sends a request with the token.
    pub async fn request(&self, route: &str, headers: &str, body: &str) -> Result<Response> {
        request(
            self.port,
            &format!("{route}{}", self.query()),
            headers,
            body,
        )
        .await
    }

    /// Waits for a scan that is later than `previous`, and returns its time.
    pub async fn scan_after(&self, previous: SystemTime) -> Result<SystemTime> {
        loop {
            let response = self.get("/locks").await?;
            let millis = serde_json::from_str::<Value>(&response.body)?["now"].as_u64();
            let time = millis.map(|millis| UNIX_EPOCH + Duration::from_millis(millis));
            if let Some(time) = time.filter(|time| *time > previous) {
                return Ok(time);
            }
        }
    }
}
