//! Removes what `.env` files, secret files and copying add to a URL.
//!
//! Quotes, line endings, a byte order mark and whitespace around a URL are ignored. The exception is
//! a URL that needs no other cleaning and ends in a value of which whitespace can be a part:
//!
//! * Trailing spaces are kept after a file path or a PostgreSQL database.
//! * All trailing whitespace is kept after a ZooKeeper path, a memory name or `sentinel_password`.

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
    let whitespace = original.strip_prefix(text).unwrap_or_default();
    format!(
        "{scheme}:{rest}{}",
        significant_whitespace(kind, rest, whitespace)
    )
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

/// Returns the part of the trailing `whitespace` that belongs to the URL's last value.
///
/// Older clients may trim nothing. Where they can connect with such a URL, trimming would
/// select other locks or credentials than theirs.
fn significant_whitespace<'a>(kind: BackendKind, url: &str, whitespace: &'a str) -> &'a str {
    let last_option = url
        .split_once('?')
        .and_then(|(_, query)| query.rsplit('&').next()?.split('=').next());
    let has_path = url.trim_start_matches('/').contains('/');
    let without_line_ending = whitespace.trim_end_matches(['\r', '\n']);
    match (last_option, kind) {
        (Some("sentinel_password"), _) | (None, BackendKind::Memory) => whitespace,
        (None, BackendKind::ZooKeeper(Transport::Tcp)) if has_path => whitespace,
        (Some("ca" | "cert" | "key"), _) | (None, BackendKind::Postgres) => without_line_ending,
        (None, _) if kind.transport() == Some(Transport::Unix) => without_line_ending,
        _ => "",
    }
}
