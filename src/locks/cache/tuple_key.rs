//! A cache key of several parts.
//!
//! Its text is part of a lock's name, and so a stored format. If it changed, the writers of one release
//! would no longer invalidate the values of another.

use std::fmt::{self, Display, Write};

const SEPARATOR: char = ':';
const ESCAPE: char = '\\';

/// A key of two to four parts for a [`KeyedCache`](crate::KeyedCache).
///
/// Its text joins the [`Display`] texts of the parts with `:`, and puts a `\` before each `:` or `\`
/// within them. So two keys share a value only if all their parts have the same texts. The format is
/// the same in every release. The escapes count towards the 512 bytes of a lock's name.
///
/// # Examples
///
/// ```
/// use lockwright::{KeyedCache, TupleKey};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> anyhow::Result<()> {
/// # let client = lockwright::Client::connect("memory://").await?;
/// let max_age = std::time::Duration::from_secs(300); // in case a write is missed
/// let prices: KeyedCache<TupleKey<(String, u64)>, u32> =
///     client.cache("prices", 10_000).max_age(max_age).keyed();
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
