//! Removes what `.env` files, secret files and copying add to a URL.
//!
//! Quotes, line endings, a byte order mark and whitespace around a URL are ignored. The exception is
//! whitespace after the path of a `zookeeper://` URL that needs no other cleaning. A client of 0.1.13 takes
//! that for a part of the path, so trimming it would silently select other locks and fenced values than that
//! client's. It is kept, and the parser refuses the URL.

use super::scheme::{BackendKind, Topology, Transport};

pub const QUOTES: [char; 7] = ['"', '\'', '`', '“', '”', '‘', '’'];
const BYTE_ORDER_MARK: char = '\u{feff}';

/// Returns the URL without surrounding whitespace and quotes, and with a lowercase scheme. A
/// fragment that has a meaning becomes an option, so that more options can be appended.
pub fn clean(original: &str) -> String {
    let text = unquote(original);
    let Some((scheme, rest)) = text.split_once(':') else {
        return text.to_owned();
    };
    let scheme = scheme.to_ascii_lowercase();
    let Ok(kind) = BackendKind::from_scheme(&scheme) else {
        return format!("{scheme}:{rest}");
    };

    if kind.transport() == Some(Transport::Unix) && rest.starts_with('/') && !rest.starts_with("//")
    {
        return format!("{scheme}://{rest}");
    }
    // Lettuce's form. Next to a query or before an `@`, the `#` could belong to a password.
    if kind.topology() == Some(Topology::Sentinel)
        && let Some((address, group)) = rest.split_once('#')
        && !rest.contains('?')
        && !has_comment(rest)
        && !group.contains(['@', '&'])
    {
        return format!("{scheme}:{address}?sentinelMasterId={group}");
    }
    let ends_in_path = rest.trim_start_matches('/').contains('/') && !rest.contains('?');
    let whitespace = match kind {
        BackendKind::ZooKeeper(Transport::Tcp) if ends_in_path => original.strip_prefix(text),
        _ => None,
    };
    format!("{scheme}:{rest}{}", whitespace.unwrap_or_default())
}

/// Returns whether a `.env` loader has left an inline comment in the value.
pub fn has_comment(url: &str) -> bool {
    url.split_once('#').is_some_and(|(before, _)| before.ends_with([' ', '\t']))
}

/// Removes every layer of quotes and padding, so that cleaning twice changes nothing.
fn unquote(mut text: &str) -> &str {
    loop {
        text = text
            .trim_start_matches(|c: char| c.is_whitespace() || c == BYTE_ORDER_MARK)
            .trim_end();
        match text.strip_prefix(QUOTES).and_then(|rest| rest.strip_suffix(QUOTES)) {
            Some(inner) => text = inner,
            None => return text,
        }
    }
}
