//! Jute, ZooKeeper's serialization: big-endian integers, and length-prefixed strings and lists.
//!
//! The order of fields follows `zookeeper.jute`.

use bytes::{Buf, Bytes};

use super::error::{Error, Result};

#[derive(Clone, Copy)]
pub enum OpCode {
    Create = 1,
    Delete = 2,
    GetData = 4,
    SetData = 5,
    GetAcl = 6,
    Ping = 11,
    GetChildren2 = 12,
    Check = 13,
    Multi = 14,
    CreateContainer = 19,
    Auth = 100,
    CloseSession = -11,
}

/// Reserved request IDs.
pub const EVENT_XID: i32 = -1;
pub const PING_XID: i32 = -2;
pub const AUTH_XID: i32 = -4;

/// Whether a read request sets a watch.
pub const WATCH: bool = true;
pub const NO_WATCH: bool = false;

/// The bytes of a request's ID and opcode.
pub const REQUEST_HEADER_BYTES: usize = 8;

#[derive(Default)]
pub struct Encoder(Vec<u8>);

impl Encoder {
    pub fn zeroes(length: usize) -> Self {
        Self(vec![0; length])
    }

    pub fn int(mut self, value: i32) -> Self {
        self.0.extend_from_slice(&value.to_be_bytes());
        self
    }

    pub fn long(mut self, value: i64) -> Self {
        self.0.extend_from_slice(&value.to_be_bytes());
        self
    }

    pub fn boolean(mut self, value: bool) -> Self {
        self.0.push(value.into());
        self
    }

    /// Appends a string, a byte buffer or a frame, which all have the same encoding.
    pub fn buffer(mut self, value: impl AsRef<[u8]>) -> Self {
        self = self.int(value.as_ref().len() as i32);
        self.0.extend_from_slice(value.as_ref());
        self
    }

    /// Appends the frame of a request.
    pub fn request(mut self, xid: i32, opcode: OpCode, body: &Self) -> Self {
        let length = REQUEST_HEADER_BYTES + body.0.len();
        self = self.int(length as i32).int(xid).int(opcode as i32);
        self.0.extend_from_slice(&body.0);
        self
    }
}

impl AsRef<[u8]> for Encoder {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

pub struct Decoder(pub Bytes);

pub struct ReplyHeader {
    pub xid: i32,
    pub zxid: i64,
    pub outcome: Result<()>,
}

/// The parts of a znode's metadata that locks need.
pub struct Stat {
    /// The transaction that created the znode.
    pub czxid: i64,
    pub version: i32,
    pub is_ephemeral: bool,
    pub data_length: i32,
    pub num_children: i32,
    /// The last transaction that added or removed a child.
    pub pzxid: i64,
}

impl Decoder {
    pub fn int(&mut self) -> Result<i32> {
        Ok(self.take(4)?.get_i32())
    }

    pub fn long(&mut self) -> Result<i64> {
        Ok(self.take(8)?.get_i64())
    }

    pub fn boolean(&mut self) -> Result<bool> {
        Ok(self.take(1)?.get_u8() != 0)
    }

    /// A negative length stands for null, which is read as empty.
    pub fn buffer(&mut self) -> Result<Bytes> {
        let length = self.int()?.try_into().unwrap_or(0);
        self.take(length)
    }

    pub fn string(&mut self) -> Result<String> {
        Ok(String::from_utf8_lossy(&self.buffer()?).into_owned())
    }

    pub fn list<T>(&mut self, item: fn(&mut Self) -> Result<T>) -> Result<Vec<T>> {
        (0..self.int()?).map(|_| item(self)).collect()
    }

    pub fn reply_header(&mut self) -> Result<ReplyHeader> {
        Ok(ReplyHeader {
            xid: self.int()?,
            zxid: self.long()?,
            outcome: Error::check(self.int()?),
        })
    }

    pub fn stat(&mut self) -> Result<Stat> {
        let czxid = self.long()?;
        let (_mzxid, _ctime, _mtime) = (self.long()?, self.long()?, self.long()?);
        let (version, _cversion, _aversion) = (self.int()?, self.int()?, self.int()?);
        Ok(Stat {
            czxid,
            version,
            is_ephemeral: self.long()? != 0,
            data_length: self.int()?,
            num_children: self.int()?,
            pzxid: self.long()?,
        })
    }

    fn take(&mut self, length: usize) -> Result<Bytes> {
        if length > self.0.len() {
            return Err(Error::Malformed);
        }
        Ok(self.0.split_to(length))
    }
}

/// Starts the body of a request.
pub fn request_for(path: &str) -> Encoder {
    Encoder::default().buffer(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_and_oversized_lists_are_errors() {
        let decode = |bytes: &[u8]| Decoder(Bytes::copy_from_slice(bytes)).list(Decoder::string);
        let Encoder(list) = Encoder::default().int(2).buffer("lock").int(-1);
        assert_eq!(decode(&list).unwrap(), ["lock", ""]);
        for length in 0..list.len() {
            assert_eq!(decode(&list[..length]), Err(Error::Malformed));
        }
        assert_eq!(decode(&[0x7F; 12]), Err(Error::Malformed));
    }
}
