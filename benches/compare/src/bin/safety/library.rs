//! The libraries, and how the process of each is told where Redis is.

use std::env;
use std::process::Command;

use anyhow::{Result, bail};

const JAVA_DIRECTORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/java");

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Library {
    Lockwright,
    Redissun,
    Rslock,
    Redisson,
}

pub enum Endpoint {
    Server {
        url: String,
    },
    /// They monitor the group `main`.
    Sentinels {
        ports: Vec<u16>,
    },
}

impl Library {
    pub const ALL: [Self; 4] = [
        Self::Lockwright,
        Self::Redissun,
        Self::Rslock,
        Self::Redisson,
    ];

    pub fn title(self) -> &'static str {
        match self {
            Self::Lockwright => "lockwright",
            Self::Redissun => "redissun",
            Self::Rslock => "rslock",
            Self::Redisson => "Redisson",
        }
    }

    pub fn supports_sentinel(self) -> bool {
        self != Self::Rslock
    }

    /// Returns the command that starts a [runner](crate::runner).
    pub fn command(self, endpoint: &Endpoint) -> Result<Command> {
        let mut command;
        if self == Self::Redisson {
            command = Command::new("java");
            // The jobs mostly sleep, so the optimizing compiler would only delay other trials.
            command.args(["-XX:TieredStopAtLevel=1", "-cp", "target/dependency/*"]);
            command.arg("Safety.java").current_dir(JAVA_DIRECTORY);
        } else {
            command = Command::new(env::current_exe()?);
            command.args(["--runner", self.title()]);
        }
        command.args(self.urls(endpoint)?);
        Ok(command)
    }

    fn urls(self, endpoint: &Endpoint) -> Result<Vec<String>> {
        let hosts: Vec<_> = match endpoint {
            Endpoint::Server { url } => return Ok(vec![url.clone()]),
            Endpoint::Sentinels { ports } => {
                ports.iter().map(|port| format!("127.0.0.1:{port}")).collect()
            }
        };
        Ok(match self {
            Self::Lockwright => vec![format!("redis-sentinel://{}/main", hosts.join(","))],
            Self::Redissun => {
                let (first, others) = (&hosts[0], hosts[1..].join("&node="));
                vec![format!(
                    "redis-sentinel://{first}?sentinelServiceName=main&node={others}"
                )]
            }
            Self::Redisson => hosts.iter().map(|host| format!("redis://{host}")).collect(),
            Self::Rslock => bail!("rslock does not support Sentinel"),
        })
    }
}
