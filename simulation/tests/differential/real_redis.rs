//! Validates the simulated server against a real `redis-server`, driven through `redis-cli`.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Lines};
use std::process::{Child, ChildStdout, Command, Stdio};

use simulation::server::Server;
use simulation::{LOCK_SCRIPT, seeds};

use crate::coverage::Coverage;
use crate::fairness::Fairness;
use crate::workload::{self, CHANNELS, Call};

/// Takes the time and the channel of an absent client from the last two arguments. It also postpones
/// key expiry, which follows the real clock.
const PRELUDE: &str = "
    local absent = table.remove(ARGV)
    local server, clock = redis, table.remove(ARGV)
    local redis = { call = function(name, ...)
        if name == 'TIME' then return { clock:sub(1, -7), tostring(clock % 1000000) } end
        if name == 'PEXPIRE' then return server.call(name, ..., 86400000) end
        if name == 'PUBSUB' and select(2, ...) == absent then return server.call(name, ..., 'unused') end
        return server.call(name, ...)
    end, pcall = server.pcall }
";
const DUMP_STATE: &str = "
    return 'hash: ' .. table.concat(redis.call('HGETALL', KEYS[1]), ', ')
        .. ' queue: ' .. table.concat(redis.call('LRANGE', KEYS[2], 0, -1), ', ')";

#[test]
#[ignore = "needs Redis"]
fn replies_messages_and_state_are_identical() {
    compare(Fairness::None);
}

#[test]
#[ignore = "needs Redis"]
fn replies_messages_and_state_are_identical_with_fair_tickets() {
    compare(Fairness::Mostly);
}

fn compare(fairness: Fairness) {
    let seed = seeds(1).start;
    let directory = tempfile::tempdir().unwrap();
    let socket = directory.path().join("socket");
    let cli = || {
        let mut command = Command::new("redis-cli");
        command.arg("-s").arg(&socket);
        command
    };
    let mut redis = Process::spawn(
        Command::new("redis-server")
            .args(["--port", "0", "--save", "", "--unixsocket"])
            .arg(&socket),
    );
    while !redis.read_line().to_lowercase().contains("ready to accept") {}
    let mut subscriber = Process::spawn(cli().arg("SUBSCRIBE").args(CHANNELS));
    for _confirmation in CHANNELS {
        subscriber.read_push();
    }

    let script = format!("{PRELUDE}{LOCK_SCRIPT}");
    let sha = Process::spawn(cli().args(["SCRIPT", "LOAD", &script])).read_line();
    let mut calls = fairness.apply(seed, workload::with_receipts(seed));
    for call in &mut calls {
        call.argv.push(call.now_us.to_string());
        call.argv.push(call.absent.unwrap_or_default().to_owned());
    }
    let input = directory.path().join("commands");
    let commands: String = calls.iter().map(|call| cli_commands(call, &sha)).collect();
    fs::write(&input, commands).unwrap();
    let mut real = Process::spawn(cli().stdin(File::open(input).unwrap()));

    let mut simulated = Server::default();
    simulated.db.has_ordered_hashes = true;
    let mut coverage = Coverage::default();
    for call in calls {
        assert_eq!(real.read_line(), "OK", "CONFIG SET failed");
        let reply = call.run(&mut simulated, &script);
        coverage.record(&reply, &simulated);
        for expected in reply {
            let line = real.read_line();
            let actual = if line.starts_with("OOM") {
                "OOM"
            } else {
                &line
            };
            assert_eq!(actual, expected, "{call:?}");
        }
        for message in &simulated.db.published {
            if CHANNELS.contains(&message.channel.as_str()) {
                assert_eq!(
                    subscriber.read_push(),
                    ["message", &message.channel, &message.payload],
                    "{call:?}"
                );
            }
        }
        assert_eq!(
            call.run(&mut simulated, DUMP_STATE),
            [real.read_line()],
            "{call:?}"
        );
    }
    coverage.assert_complete(fairness);
}

fn cli_commands(call: &Call, sha: &str) -> String {
    let args: String = call.keys.iter().chain(&call.argv).map(|arg| format!(" {arg:?}")).collect();
    let key_count = call.keys.len();
    let max_memory = u8::from(call.is_full); // one byte, or unlimited
    format!(
        "CONFIG SET maxmemory {max_memory}\n\
         EVALSHA {sha} {key_count}{args}\n\
         EVAL {DUMP_STATE:?} {key_count}{args}\n"
    )
}

/// A child process that is killed on drop.
struct Process {
    child: Child,
    stdout: Lines<BufReader<ChildStdout>>,
}

impl Process {
    fn spawn(command: &mut Command) -> Self {
        let mut child = command
            .stdout(Stdio::piped())
            .spawn()
            .expect("redis-server and redis-cli must be installed");
        let stdout = BufReader::new(child.stdout.take().expect("piped stdout")).lines();
        Self { child, stdout }
    }

    /// Skips the empty line that `redis-cli` prints after an error.
    fn read_line(&mut self) -> String {
        self.stdout
            .by_ref()
            .map(Result::unwrap)
            .find(|line| !line.is_empty())
            .expect("the process exited early")
    }

    fn read_push(&mut self) -> [String; 3] {
        std::array::from_fn(|_| self.read_line())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
