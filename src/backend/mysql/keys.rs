//! Row keys, which are part of the stored format, and SQL literals.

/// The names within one namespace.
#[derive(Clone)]
pub struct Keys {
    prefix: String,
}

impl Keys {
    pub fn new(namespace: &str) -> Self {
        Self {
            prefix: format!("{namespace}/"),
        }
    }

    /// Returns `<namespace>/<name>`, which is unambiguous because a namespace has no slash.
    pub fn qualify(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }

    /// The inverse of [`Keys::qualify`].
    pub fn lock_name<'a>(&self, key: &'a str) -> Option<&'a str> {
        key.strip_prefix(&self.prefix)
    }
}

/// Returns a hexadecimal literal, which needs no escaping under any character set or `sql_mode`.
pub fn literal(bytes: impl AsRef<[u8]>) -> String {
    const DIGITS: &[u8; 16] = b"0123456789abcdef";
    let bytes = bytes.as_ref();
    let mut sql = String::with_capacity(2 * bytes.len() + 3);
    sql.push_str("x'");
    for byte in bytes {
        sql.push(DIGITS[usize::from(byte >> 4)].into());
        sql.push(DIGITS[usize::from(byte & 0xf)].into());
    }
    sql.push('\'');
    sql
}
