//! A minimal blocking RESP client, for inspecting a server without using any library code.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// A RESP reply, with its exact type and bytes.
#[derive(Clone, PartialEq, Debug)]
pub enum Reply {
    Nil,
    Int(i64),
    Bulk(Vec<u8>),
    Status(String),
    Error(String),
    Array(Vec<Reply>),
}

impl Reply {
    /// Returns a bulk string or status as a string. Panics on other types.
    pub fn text(&self) -> String {
        match self {
            Self::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Self::Status(text) => text.clone(),
            other => panic!("expected a string, got {other:?}"),
        }
    }

    /// Returns an integer reply. Panics on other types.
    pub fn int(&self) -> i64 {
        match self {
            Self::Int(number) => *number,
            other => panic!("expected an integer, got {other:?}"),
        }
    }

    /// Returns the elements of an array. Panics on other types.
    pub fn items(&self) -> &[Reply] {
        match self {
            Self::Array(items) => items,
            other => panic!("expected an array, got {other:?}"),
        }
    }

    /// Returns the elements of an array as strings.
    pub fn strings(&self) -> Vec<String> {
        self.items().iter().map(Self::text).collect()
    }
}

pub struct Connection {
    stream: BufReader<TcpStream>,
}

impl Connection {
    pub fn to(port: u16) -> Self {
        Self::at(SocketAddr::from(([127, 0, 0, 1], port)))
    }

    pub fn at(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).expect("connect to the server");
        stream.set_read_timeout(Some(Duration::from_secs(30))).expect("a timeout");
        stream.set_nodelay(true).expect("set TCP_NODELAY");
        Self {
            stream: BufReader::new(stream),
        }
    }

    /// Sends a command and returns its reply, which may be an error.
    pub fn call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Reply {
        self.send(args);
        self.read()
    }

    /// Sends a command and returns its reply. Panics on an error reply.
    pub fn ok<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Reply {
        match self.call(args) {
            Reply::Error(text) => panic!("{text}"),
            reply => reply,
        }
    }

    /// Like [`call`](Self::call), but returns `None` if the server closes the connection instead.
    pub fn try_call<A: AsRef<[u8]>>(&mut self, args: &[A]) -> Option<Reply> {
        self.send(args);
        let has_reply = self.stream.fill_buf().is_ok_and(|bytes| !bytes.is_empty());
        has_reply.then(|| self.read())
    }

    /// Sends an already encoded request and returns its reply.
    pub fn raw(&mut self, frame: &[u8]) -> Reply {
        self.stream.get_mut().write_all(frame).expect("send the request");
        self.read()
    }

    pub fn send<A: AsRef<[u8]>>(&mut self, args: &[A]) {
        let mut frame = format!("*{}\r\n", args.len()).into_bytes();
        for arg in args {
            let arg = arg.as_ref();
            frame.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
            frame.extend_from_slice(arg);
            frame.extend_from_slice(b"\r\n");
        }
        self.stream.get_mut().write_all(&frame).expect("send the request");
    }

    /// Reads the next reply or push message.
    pub fn read(&mut self) -> Reply {
        let line = self.line();
        let (kind, rest) = line.split_at(1);
        match kind {
            "+" => Reply::Status(rest.to_owned()),
            "-" => Reply::Error(rest.to_owned()),
            ":" => Reply::Int(rest.parse().expect("a number")),
            "_" => Reply::Nil,
            "$" => self.bulk(rest.parse().expect("a length")),
            "*" | ">" | "~" => self.array(rest.parse().expect("a length")),
            _ => panic!("unknown reply {line:?}"),
        }
    }

    fn line(&mut self) -> String {
        let mut line = Vec::new();
        self.stream.read_until(b'\n', &mut line).expect("read the reply");
        // An error reply may quote an argument that is not valid UTF-8.
        String::from_utf8_lossy(&line).trim_end_matches("\r\n").to_owned()
    }

    fn bulk(&mut self, length: i64) -> Reply {
        let Ok(length) = usize::try_from(length) else {
            return Reply::Nil;
        };
        let mut bytes = vec![0; length + 2];
        self.stream.read_exact(&mut bytes).expect("read the reply");
        bytes.truncate(length);
        Reply::Bulk(bytes)
    }

    fn array(&mut self, length: i64) -> Reply {
        if length < 0 {
            Reply::Nil
        } else {
            Reply::Array((0..length).map(|_| self.read()).collect())
        }
    }
}
