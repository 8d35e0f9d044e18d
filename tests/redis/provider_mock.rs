//! A proxy that imposes a provider's restrictions on a real server.

use std::collections::HashMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;

use sha1_smol::Sha1;
use support::server::Server;

/// Passes each command of a script to `check`, which can return an error message.
const INTERCEPT_COMMANDS: &str = "
    local server = redis
    local redis = { error_reply = server.error_reply }
    function redis.pcall(...)
      local message = check(...)
      return message and { err = message } or server.pcall(...)
    end
    function redis.call(...)
      local message = check(...)
      return message and error(message, 0) or server.call(...)
    end
";

#[derive(Clone, Copy)]
pub struct Provider {
    /// Runs before every script, and defines `check(command, first_argument)`.
    pub lua: &'static str,
    /// Returns a Lua expression to reply with, instead of executing the command.
    pub intercept: fn(&[String]) -> Option<&'static str>,
}

impl Provider {
    pub const UNRESTRICTED: Self = Self {
        lua: "local function check() end",
        intercept: |_| None,
    };

    /// Starts the proxy and returns its `redis://` URL.
    pub fn serve(self, server: &Server) -> String {
        let listener = TcpListener::bind("127.0.0.1:0").expect("bind the proxy");
        let url = format!("redis://{}", listener.local_addr().expect("an address"));
        let port = server.port();
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                thread::spawn(move || self.relay(client, port));
            }
        });
        url
    }

    fn relay(self, client: TcpStream, port: u16) -> io::Result<()> {
        let mut server = TcpStream::connect(("127.0.0.1", port))?;
        server.set_nodelay(true)?;
        client.set_nodelay(true)?;
        let (mut replies, mut output) = (server.try_clone()?, client.try_clone()?);
        thread::spawn(move || {
            let mut buffer = [0; 8192];
            while let Ok(length @ 1..) = replies.read(&mut buffer) {
                output.write_all(&buffer[..length])?;
            }
            output.shutdown(Shutdown::Both)
        });

        let mut requests = BufReader::new(client);
        let mut rewritten_hashes = HashMap::new();
        let hash = |source: &str| Sha1::from(source).digest().to_string();
        while let Some(mut command) = read_command(&mut requests) {
            if let Some(reply) = (self.intercept)(&command) {
                command = vec!["EVAL".into(), format!("return {reply}"), "0".into()];
            } else if command[0] == "SCRIPT" {
                let source = format!("{}{INTERCEPT_COMMANDS}{}", self.lua, command[2]);
                rewritten_hashes.insert(hash(&command[2]), hash(&source));
                command[2] = source;
            } else if command[0] == "EVALSHA"
                && let Some(hash) = rewritten_hashes.get(&command[1])
            {
                command[1].clone_from(hash);
            }
            let mut frame = format!("*{}\r\n", command.len());
            frame.extend(command.iter().map(|arg| format!("${}\r\n{arg}\r\n", arg.len())));
            server.write_all(frame.as_bytes())?;
        }
        server.shutdown(Shutdown::Both)
    }
}

fn read_command(input: &mut BufReader<TcpStream>) -> Option<Vec<String>> {
    // fred sends `HELLO` as an inline command.
    if !input.fill_buf().ok()?.starts_with(b"*") {
        let line = input.lines().next()?.ok()?;
        return Some(line.split(' ').map(str::to_owned).collect());
    }
    let mut command = Vec::new();
    for _ in 0..read_length(input)? {
        let length = read_length(input)?;
        let mut bytes = vec![0; length + 2];
        input.read_exact(&mut bytes).ok()?;
        command.push(String::from_utf8_lossy(&bytes[..length]).into_owned());
    }
    Some(command)
}

fn read_length(input: &mut impl BufRead) -> Option<usize> {
    input.lines().next()?.ok()?.get(1..)?.parse().ok()
}
