//! A minimal HTTP client for loopback ports that can send arbitrary `Host` headers.

use std::time::Duration;

use anyhow::Result;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;

use crate::time::{with_timeout, within};

pub const JSON: &str = "Content-Type: application/json";

pub struct Response {
    pub status: u16,
    pub body: String,
}

/// Sends a request such as `GET /locks`. Adds `Host: localhost` unless `headers` starts with a host.
pub async fn request(port: u16, route: &str, headers: &str, body: &str) -> Result<Response> {
    let host = if headers.starts_with("Host") {
        ""
    } else {
        "Host: localhost\r\n"
    };
    let request = format!(
        "{route} HTTP/1.1\r\n{host}{headers}\r\nConnection: close\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await?;
    stream.write_all(request.as_bytes()).await?;

    let mut reader = BufReader::new(stream);
    let (mut status, mut length) = (0, 0);
    let mut line = String::new();
    // Starting a browser or loading a page is a whole workload, and reports no progress.
    if route.starts_with("POST /session") {
        within(Duration::from_secs(300), reader.fill_buf()).await?;
    }
    while with_timeout(route, reader.read_line(&mut line)).await? > "\r\n".len() {
        match line.split_once([' ', ':']) {
            Some(("HTTP/1.1", rest)) => status = rest[..3].parse()?,
            Some((name, value)) if name.eq_ignore_ascii_case("Content-Length") => {
                length = value.trim().parse()?
            }
            _ => {}
        }
        line.clear();
    }
    let mut body = vec![0; length];
    with_timeout(route, reader.read_exact(&mut body)).await?;
    Ok(Response {
        status,
        body: String::from_utf8(body)?,
    })
}
