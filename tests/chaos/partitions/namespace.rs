//! Runs a test in a network namespace of its own, and cuts links there.
//!
//! The namespace has only a loopback interface. A routing rule gives the sockets of each [`Host`]'s
//! user that host's address, so nftables can tell the hosts apart. The supervisor and the resource
//! use 127.0.0.1, which is never cut off.

use std::fmt::Write as _;
use std::io::Write as _;
use std::process::{Command, Stdio};

use super::host::Host;

/// Set in the process that runs within the namespace.
const INSIDE: &str = "LOCKWRIGHT_IN_NAMESPACE";

/// Packets from one host to another.
#[derive(Clone, Copy)]
pub struct Link {
    pub from: Host,
    pub to: Host,
}

/// Proof that this process has a network of its own.
pub struct Namespace(());

impl Namespace {
    /// Outside the namespace, runs `test` within a new one and returns `None` once it has passed.
    pub fn enter(test: &str) -> Option<Self> {
        if std::env::var_os(INSIDE).is_some() {
            return Some(Self::set_up());
        }
        // With a PID namespace, no server outlives the test, however that ends.
        let status = Command::new("unshare")
            .args(["--net", "--ipc", "--pid", "--kill-child"])
            .arg(std::env::current_exe().expect("path of the test binary"))
            .args(["--exact", test, "--nocapture", "--include-ignored"])
            .env(INSIDE, "")
            .status()
            .expect("unshare must be installed");
        assert!(
            status.success(),
            "{test} has failed, or cannot create a namespace without root"
        );
        None
    }

    fn set_up() -> Self {
        assert_eq!(
            run("ip", &["address", "show", "up"], "").trim(),
            "",
            "refusing to change a network that is in use"
        );
        let mut script =
            "link set lo up\nrule add pref 2 table local\nrule del pref 0\n".to_owned();
        for host in Host::all() {
            let (uid, address) = (host.uid(), host.address());
            writeln!(
                script,
                "route add local 127/8 dev lo src {address} table {uid}"
            )
            .unwrap();
            writeln!(script, "rule add pref 1 uidrange {uid}-{uid} table {uid}").unwrap();
        }
        run("ip", &["-batch", "-"], &script);
        // On input, because the sender would notice a drop on output.
        nft("table ip chaos { chain partition { type filter hook input priority filter; }; }");
        Self(())
    }

    pub fn cut(&self, links: &[Link]) {
        let rule = |Link { from, to }: &Link| {
            let (from, to) = (from.address(), to.address());
            format!("add rule ip chaos partition ip saddr {from} ip daddr {to} counter drop\n")
        };
        nft(&links.iter().map(rule).collect::<String>());
    }

    /// Restores all links, and returns how many packets were dropped.
    pub fn heal(&self) -> u64 {
        let rules = nft("list chain ip chaos partition");
        nft("flush chain ip chaos partition");
        let words: Vec<_> = rules.split_whitespace().collect();
        let counters = words.windows(2).filter(|pair| pair[0] == "packets");
        counters.map(|pair| pair[1].parse::<u64>().expect("a count")).sum()
    }
}

fn nft(script: &str) -> String {
    run("nft", &["--file", "-"], script)
}

fn run(program: &str, args: &[&str], input: &str) -> String {
    let mut child = Command::new(program)
        .args(args)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap_or_else(|error| panic!("{program} must be installed: {error}"));
    let mut stdin = child.stdin.take().expect("a pipe");
    stdin.write_all(input.as_bytes()).expect("write the script");
    drop(stdin);
    let output = child.wait_with_output().expect("wait for the program");
    assert!(output.status.success(), "{program} has rejected {input:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}
