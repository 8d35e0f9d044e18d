//! Splits a byte stream into RESP requests, and finds the pub/sub messages among replies.

/// Buffers the bytes of an incomplete request.
#[derive(Default)]
pub struct Frames(Vec<u8>);

impl Frames {
    /// Appends `bytes` and returns the requests that are now complete, unmodified. Input that is
    /// not a RESP array is passed through as one frame.
    pub fn push(&mut self, bytes: &[u8]) -> Vec<Vec<u8>> {
        self.0.extend_from_slice(bytes);
        let mut requests = Vec::new();
        while let Some(length) = length(&self.0) {
            requests.push(self.0.drain(..length).collect());
        }
        requests
    }
}

/// Returns the length of the first request, or `None` if it is incomplete.
fn length(bytes: &[u8]) -> Option<usize> {
    // A MySQL packet starts with its length, whose first byte can also be `*`.
    if bytes.first()? != &b'*' || !bytes.get(1)?.is_ascii_digit() {
        return Some(bytes.len());
    }
    array_length(bytes)
}

/// Returns the pub/sub message with which `bytes` begin, in RESP2 or RESP3, if it is complete.
pub fn leading_message(bytes: &[u8]) -> Option<&[u8]> {
    let [b'*' | b'>', rest @ ..] = bytes else {
        return None;
    };
    if !rest.starts_with(b"3\r\n$7\r\nmessage") && !rest.starts_with(b"3\r\n$8\r\nsmessage") {
        return None;
    }
    Some(&bytes[..array_length(bytes)?])
}

/// Returns the length of an array of strings, or `None` if it is incomplete.
fn array_length(bytes: &[u8]) -> Option<usize> {
    let (arguments, mut offset) = number(bytes, 1)?;
    for _ in 0..arguments {
        let (length, start) = number(bytes, offset + 1)?;
        offset = start + length + 2;
    }
    (offset <= bytes.len()).then_some(offset)
}

/// Parses the integer at `from`. Returns it with the offset of the next line.
fn number(bytes: &[u8], from: usize) -> Option<(usize, usize)> {
    let end = from + bytes.get(from..)?.windows(2).position(|pair| pair == b"\r\n")?;
    let digits = std::str::from_utf8(&bytes[from..end]).ok()?;
    Some((digits.parse().ok()?, end + 2))
}

#[test]
fn splits_requests_at_any_chunk_size() {
    let stream = b"*1\r\n$4\r\nPING\r\n*2\r\n$4\r\nECHO\r\n$3\r\n*\r\n\r\n";
    let expected = [&stream[..14], &stream[14..]];
    for chunk_size in 1..=stream.len() {
        let mut frames = Frames::default();
        let requests: Vec<_> =
            stream.chunks(chunk_size).flat_map(|bytes| frames.push(bytes)).collect();
        assert_eq!(requests, expected);
    }
}
