//! etcd 3.7 omits leases from a `keys_only` range, unless it is sorted by value. A relay applies
//! that rule to any version.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::Mutex;

use lockwright::Client;
use prost::encoding::{WireType, decode_key, decode_varint};
use support::service::Service;
use support::time::with_timeout;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

use super::run;
use crate::{Result, relay};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs etcd"]
async fn finds_nodes_when_listings_omit_leases() -> Result {
    let server = Service::etcd();
    let port = relay::start(server.port(), omit_leases).await?;
    let client = Client::connect(server.url_at(port)).await?;
    let _guard = client.lock("a").await?;
    assert_eq!(client.inspect("*").await?.len(), 1);
    assert!(client.lock("a").is_locked().await?);

    // After the first read, the queue of a name with this much data is listed without values.
    run(&server, &["put", "config/data", &"x".repeat(100_000)])?;
    for _ in 0..2 {
        let guard = with_timeout("the lock", client.lock("config").lock()).await?;
        guard.unlock().await?;
    }
    Ok(())
}

const HTTP2_PREFACE_BYTES: usize = 24;
const GRPC_HEADER_BYTES: usize = 5;

/// Field numbers, and the values that matter.
const KEYS_ONLY: (u32, u64) = (8, 1);
const SORTED_BY_VALUE: (u32, u64) = (6, 4);
const KEY_VALUE: u32 = 2;
const LEASE: u32 = 6;
const UNKNOWN_FIELD: u8 = 15;

async fn omit_leases(mut client: TcpStream, mut server: TcpStream) -> Result {
    let mut preface = [0; HTTP2_PREFACE_BYTES];
    client.read_exact(&mut preface).await?;
    server.write_all(&preface).await?;
    let ((from_client, to_client), (from_server, to_server)) = (client.split(), server.split());
    let listings = Mutex::new(HashSet::new());
    let requests = copy_frames(from_client, to_server, |stream, data| {
        let request = fields(data, GRPC_HEADER_BYTES..data.len());
        let has = |entry| request.iter().any(|it| (it.number, it.value) == entry);
        if has(KEYS_ONLY) && !has(SORTED_BY_VALUE) {
            listings.lock().unwrap().insert(stream);
        }
    });
    let replies = copy_frames(from_server, to_client, |stream, data| {
        if !listings.lock().unwrap().remove(&stream) {
            return;
        }
        let reply = fields(data, GRPC_HEADER_BYTES..data.len());
        for entry in reply.into_iter().filter(|it| it.number == KEY_VALUE) {
            let parts = fields(data, entry.content);
            if let Some(lease) = parts.iter().find(|it| it.number == LEASE) {
                data[lease.offset] = UNKNOWN_FIELD << 3;
            }
        }
    });
    tokio::try_join!(requests, replies).map(drop)
}

/// Copies HTTP/2 frames. `edit` receives the stream ID and the payload of each `DATA` frame.
async fn copy_frames(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    edit: impl Fn(u32, &mut [u8]),
) -> Result {
    loop {
        let mut header = [0; 9];
        from.read_exact(&mut header).await?;
        let [high, middle, low, kind, _flags, stream @ ..] = header;
        let mut payload = vec![0; u32::from_be_bytes([0, high, middle, low]) as usize];
        from.read_exact(&mut payload).await?;
        if kind == 0 {
            edit(u32::from_be_bytes(stream), &mut payload);
        }
        to.write_all(&[&header[..], &payload].concat()).await?;
    }
}

struct Field {
    offset: usize,
    number: u32,
    /// An integer, or the length of `content`.
    value: u64,
    content: Range<usize>,
}

/// Returns the fields of the protobuf message at `message`, as far as they can be decoded.
fn fields(data: &[u8], message: Range<usize>) -> Vec<Field> {
    let mut rest = data.get(message.clone()).unwrap_or_default();
    let next = || {
        let offset = message.end - rest.len();
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        let value = decode_varint(&mut rest).ok()?;
        let start = message.end - rest.len();
        if wire_type == WireType::LengthDelimited {
            rest = rest.get(value as usize..)?;
        }
        Some(Field {
            offset,
            number,
            value,
            content: start..message.end - rest.len(),
        })
    };
    std::iter::from_fn(next).collect()
}
