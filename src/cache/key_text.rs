//! The text of a typed key.
//!
//! A [`KeyedCache`](crate::KeyedCache) formats each key as a [`KeyText`], which needs no allocation
//! unless it is long. A [`TupleKey`] gives a key of several parts such a text.
//!
//! The text is part of a lock's name, and so a stored format. If it changed, the writers of one release
//! would no longer invalidate the values of another.

use std::any::Any;
use std::fmt::{self, Display, Write};
use std::str;

/// Enough for two UUIDs and a separator.
const INLINE_BYTES: usize = 80;

/// Between the parts of a [`TupleKey`].
const SEPARATOR: char = ':';
const ESCAPE: char = '\\';

pub enum KeyText {
    /// `Display` and the check for UTF-8 would take a quarter of a hit's time.
    Integer {
        value: u64,
        digits: itoa::Buffer,
    },
    Inline {
        bytes: [u8; INLINE_BYTES],
        len: u8,
    },
    Long(String),
}

/// Returns the value of a key that has one of the usual integer types, unless it is negative.
pub fn as_integer<K: 'static>(key: &K) -> Option<u64> {
    fn convert<N: Copy + TryInto<u64> + 'static>(key: &dyn Any) -> Option<u64> {
        (*key.downcast_ref::<N>()?).try_into().ok()
    }
    convert::<u64>(key)
        .or_else(|| convert::<i64>(key))
        .or_else(|| convert::<u32>(key))
        .or_else(|| convert::<i32>(key))
        .or_else(|| convert::<usize>(key))
}

impl KeyText {
    #[inline]
    pub fn integer(value: u64) -> Self {
        Self::Integer {
            value,
            digits: itoa::Buffer::new(),
        }
    }

    /// Panics if `Display` fails, as `to_string` does. A partial text could name another key.
    pub fn new(key: &impl Display) -> Self {
        let mut text = Self::Inline {
            bytes: [0; INLINE_BYTES],
            len: 0,
        };
        write!(text, "{key}").expect("the `Display` of a cache key returned an error");
        text
    }

    #[inline]
    pub fn as_str(&mut self) -> &str {
        match self {
            Self::Integer { value, digits } => digits.format(*value),
            Self::Inline { bytes, len } => {
                str::from_utf8(&bytes[..usize::from(*len)]).expect("only whole strings are written")
            }
            Self::Long(text) => text,
        }
    }
}

impl Write for KeyText {
    fn write_str(&mut self, part: &str) -> fmt::Result {
        match self {
            Self::Inline { bytes, len } if usize::from(*len) + part.len() <= INLINE_BYTES => {
                bytes[usize::from(*len)..][..part.len()].copy_from_slice(part.as_bytes());
                *len += part.len() as u8;
            }
            Self::Long(text) => text.push_str(part),
            _ => *self = Self::Long([self.as_str(), part].concat()),
        }
        Ok(())
    }
}

/// A key of two to four parts for a [`KeyedCache`](crate::KeyedCache).
///
/// Its text joins the [`Display`] texts of the parts with `:`, and puts a `\` before each `:` or `\`
/// within them. So two keys share a value only if all their parts have the same texts. The format is
/// the same in every release. The escapes count towards the 512 bytes of a lock's name.
///
/// Nothing else is escaped, and a part may be empty.
///
/// # Examples
///
/// ```
/// use lockwright::{KeyedCache, TupleKey};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> anyhow::Result<()> {
/// # let client = lockwright::Client::connect("memory://").await?;
/// let prices: KeyedCache<TupleKey<(String, u64)>, u32> = client.cache("prices", 10_000).keyed();
///
/// let key = TupleKey(("shop:eu".to_owned(), 7));
/// assert_eq!(*prices.get_with(&key, || async { anyhow::Ok(80) }).await?, 80);
/// assert_eq!(key.to_string(), r"shop\:eu:7");
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct TupleKey<T>(pub T);

impl<A: Display, B: Display> Display for TupleKey<(A, B)> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let (a, b) = &self.0;
        join(f, &[a, b])
    }
}

impl<A: Display, B: Display, C: Display> Display for TupleKey<(A, B, C)> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let (a, b, c) = &self.0;
        join(f, &[a, b, c])
    }
}

impl<A: Display, B: Display, C: Display, D: Display> Display for TupleKey<(A, B, C, D)> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let (a, b, c, d) = &self.0;
        join(f, &[a, b, c, d])
    }
}

fn join(f: &mut fmt::Formatter, parts: &[&dyn Display]) -> fmt::Result {
    for (index, part) in parts.iter().enumerate() {
        if index > 0 {
            f.write_char(SEPARATOR)?;
        }
        write!(Escaping(&mut *f), "{part}")?;
    }
    Ok(())
}

/// Escapes a part while it is being formatted, which needs no buffer.
struct Escaping<W>(W);

impl<W: Write> Write for Escaping<W> {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        let mut written = 0;
        for (index, _) in text.match_indices([SEPARATOR, ESCAPE]) {
            self.0.write_str(&text[written..index])?;
            self.0.write_char(ESCAPE)?;
            written = index;
        }
        self.0.write_str(&text[written..])
    }
}
