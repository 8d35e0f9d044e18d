//! Row keys, channel names and text escaping. They are part of the stored format.

/// The length of a client ID's random suffix.
const CLIENT_SUFFIX_LEN: usize = 16;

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
    pub fn lock_name(&self, key: &str) -> Option<String> {
        key.strip_prefix(&self.prefix).map(str::to_owned)
    }
}

/// Returns a client's `LISTEN` channel. The full ID could exceed the 63-byte limit on identifiers.
pub fn channel(client_id: &str) -> String {
    let suffix = &client_id[client_id.len() - CLIENT_SUFFIX_LEN..];
    format!("lockwright {suffix}")
}

/// Escapes NUL, which PostgreSQL's `text` type cannot store.
pub fn escape(text: &str) -> String {
    text.replace('%', "%25").replace('\0', "%00")
}

pub fn unescape(text: &str) -> String {
    text.replace("%00", "\0").replace("%25", "%")
}
