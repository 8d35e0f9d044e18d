//! Connection URLs: `scheme://user:password@host1,host2/path?option=value`.
//!
//! The `url` crate cannot represent a list of hosts, so this module has its own parser. Two rules
//! apply to it and to all code that interprets a [`Url`]:
//!
//! * Anything unrecognized is rejected. Ignoring a misspelled option could put locks in the wrong
//!   namespace. Only the options in [`irrelevant`] are ignored.
//! * An error never quotes the URL, because any part of it could be a misplaced password.
//!
//! Start at [`Url::parse`]. [`cleanup`] removes what copying adds to a URL, and [`dialects`]
//! translates the forms of other clients, so that a backend sees only one spelling.

#[cfg(feature = "network")]
mod address;
mod cleanup;
#[cfg(feature = "network")]
pub mod default_port;
mod dialects;
mod irrelevant;
mod scheme;
#[cfg(any(feature = "postgres", feature = "mysql"))]
mod sql_hosts;
#[cfg(test)]
mod tests;

use std::fmt;
use std::sync::Arc;

use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

#[cfg(feature = "network")]
pub use address::Address;
pub use cleanup::clean;
pub use scheme::{BackendKind, Topology, Transport};

use crate::duration::{self, WrittenDuration};
use crate::error::ConnectError;

/// Leaves room for an access token as the password.
const MAX_URL_BYTES: usize = 64 << 10;

/// The options of every backend.
const CLIENT_OPTIONS: [&str; 7] = [
    "lease",
    "unavailable_after",
    "min_cache_window",
    "namespace",
    "name",
    "user",
    "password",
];

pub const TLS_OPTIONS: [&str; 6] = [
    "ca",
    "cert",
    "key",
    "tls_name",
    "skip_verify",
    "ssl_cert_reqs",
];

/// A password provider, called for each new connection.
pub type Password = Arc<dyn Fn() -> String + Send + Sync>;

/// Returns a provider for a password that never changes.
pub fn fixed_password(password: String) -> Password {
    Arc::new(move || password.clone())
}

/// A parsed URL. It does not implement `Debug`, which could reveal a password.
#[derive(Clone)]
pub struct Url {
    pub scheme: String,
    pub user: Option<String>,
    pub password: Option<Password>,
    /// The hosts as written, each with its optional port. See [`HostPort::parse`]. On PostgreSQL
    /// and MySQL, a host can also be the absolute path of a Unix socket.
    pub hosts: Vec<String>,
    /// The non-empty path segments.
    pub path: Vec<String>,
    /// The application's TLS configuration, which a backend consumes like a TLS option.
    #[cfg(feature = "any-tls")]
    pub tls_config: Option<Arc<tokio_rustls::rustls::ClientConfig>>,
    /// The options that have not been consumed yet.
    options: Vec<QueryOption>,
}

#[derive(Clone)]
struct QueryOption {
    /// The position in the query string, from 1. Unlike the name, it is safe to print.
    position: usize,
    name: String,
    value: String,
    /// If so, this can be the rest of a password that contains an unescaped `&`.
    follows_password: bool,
}

impl Url {
    pub fn parse(text: &str) -> Result<Self, ConnectError> {
        if text.len() > MAX_URL_BYTES {
            return Err(ConnectError::invalid(format!(
                "invalid URL of {} bytes: expected at most {MAX_URL_BYTES} bytes",
                text.len()
            )));
        }
        let text = clean(text);
        if cleanup::has_comment(&text) {
            return Err(ConnectError::invalid(
                "the URL is followed by a # comment (move the comment to a line of its own; \
                 if it is part of a password, write the space as %20 and # as %23)",
            ));
        }
        if text.starts_with(cleanup::QUOTES) {
            return Err(ConnectError::invalid(
                "the URL starts with an unmatched quote (remove it)",
            ));
        }
        let (scheme, rest) = text.split_once("://").ok_or_else(|| {
            ConnectError::invalid("the URL has no scheme: expected a URL such as redis://host:6379")
        })?;
        if scheme.contains([' ', '=']) {
            return Err(ConnectError::invalid(
                "the URL has text before its scheme (remove the variable name or command)",
            ));
        }
        let (authority, rest) = rest.split_at(rest.find(['/', '?', '#']).unwrap_or(rest.len()));
        if dialects::has_insecure_fragment(rest) {
            return Err(ConnectError::invalid(
                "the URL fragment #insecure is not supported (to accept any certificate, use the \
                 option skip_verify=true)",
            ));
        }
        if rest.contains(['@', '#']) {
            return Err(ConnectError::invalid(
                "the URL contains an unescaped reserved character \
                 (in passwords and options, write # as %23, / as %2F, ? as %3F and @ as %40)",
            ));
        }
        let (path, query) = rest.split_once('?').unwrap_or((rest, ""));
        let whitespace = &path[path.trim_end().len()..];
        if !whitespace.is_empty() {
            return Err(ConnectError::invalid(format!(
                "the URL's path ends in whitespace, such as a file's line break (remove it, or write it \
                 as {} to keep the path of running clients that have it too)",
                utf8_percent_encode(whitespace, NON_ALPHANUMERIC)
            )));
        }
        let (credentials, hosts) = authority.rsplit_once('@').unwrap_or(("", authority));
        let (user, password) = credentials.split_once(':').unwrap_or((credentials, ""));

        let segments = path.split('/').filter(|segment| !segment.is_empty());
        let mut url = Self {
            scheme: scheme.to_owned(),
            user: decode_non_empty(user)?,
            password: decode_non_empty(password)?.map(fixed_password),
            hosts: match hosts {
                "" => Vec::new(),
                hosts => hosts.split(',').map(str::to_owned).collect(),
            },
            path: segments.map(decode).collect::<Result<_, _>>()?,
            #[cfg(feature = "any-tls")]
            tls_config: None,
            options: QueryOption::parse_all(query)?,
        };
        dialects::translate(&mut url)?;
        Ok(url)
    }

    /// Removes the first option with this name and returns its value.
    pub fn take_option(&mut self, name: &str) -> Option<String> {
        let index = self.options.iter().position(|option| option.name == name)?;
        Some(self.options.remove(index).value)
    }

    /// Like [`Url::take_option`], for a duration such as `500ms` or `1h30m`.
    pub fn take_duration(&mut self, name: &str) -> Result<Option<WrittenDuration>, ConnectError> {
        let Some(text) = self.take_option(name) else {
            return Ok(None);
        };
        WrittenDuration::parse(&text).map(Some).ok_or_else(|| {
            ConnectError::invalid(format!(
                "invalid URL option `{name}`: {}",
                duration::expected(&text)
            ))
        })
    }

    /// Like [`Url::take_option`], for a boolean.
    #[cfg(any(
        feature = "driver",
        feature = "postgres",
        all(feature = "any-tls", feature = "network")
    ))]
    pub fn take_bool(&mut self, name: &str) -> Result<Option<bool>, ConnectError> {
        let invalid = || {
            ConnectError::invalid(format!(
                "invalid URL option `{name}`: expected true or false"
            ))
        };
        self.take_option(name)
            .map(|text| parse_bool(&text).ok_or_else(invalid))
            .transpose()
    }

    /// Like [`Url::take_option`], for an option with a fixed set of values.
    #[cfg(feature = "postgres")]
    pub fn take_choice<T: Copy>(
        &mut self,
        name: &str,
        choices: &[(&str, T)],
    ) -> Result<Option<T>, ConnectError> {
        let Some(text) = self.take_option(name) else {
            return Ok(None);
        };
        let choice = choices.iter().find(|(label, _)| label.eq_ignore_ascii_case(&text));
        choice.map(|&(_, value)| Some(value)).ok_or_else(|| {
            let labels: Vec<_> = choices.iter().map(|&(label, _)| label).collect();
            ConnectError::invalid(format!(
                "invalid URL option `{name}`: expected {}",
                labels.join(" or ")
            ))
        })
    }

    /// Returns whether any of the TLS options that all backends share has not been consumed.
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    pub fn has_tls_options(&self) -> bool {
        #[cfg(feature = "any-tls")]
        if self.tls_config.is_some() {
            return true;
        }
        self.options.iter().any(|option| TLS_OPTIONS.contains(&option.name.as_str()))
    }

    /// Accepts `alias` as another spelling of the option `name`.
    #[cfg(feature = "mysql")]
    pub fn rename_option(&mut self, alias: &str, name: &str) {
        for option in self.options.iter_mut().filter(|option| option.name == alias) {
            option.name = name.to_owned();
        }
    }

    /// Fails if any option has not been consumed. The error lists `backend_options` as valid.
    pub fn reject_unused_options(&self, backend_options: &[&str]) -> Result<(), ConnectError> {
        #[cfg(feature = "any-tls")]
        if self.tls_config.is_some() {
            return Err(ConnectError::invalid(
                "`tls_config` needs a URL with a TLS scheme, such as rediss://",
            ));
        }
        let Some(option @ QueryOption { position, name, .. }) = self.options.first() else {
            return Ok(());
        };
        if TLS_OPTIONS.contains(&name.as_str()) {
            return Err(ConnectError::invalid(format!(
                "the URL option `{name}` needs a TLS scheme, and can be given only once"
            )));
        }
        let valid = [&CLIENT_OPTIONS, backend_options].concat();
        Err(ConnectError::invalid(match option.resembles(&valid) {
            Some(known) if known == name => format!("the URL sets `{name}` more than once"),
            Some(known) => format!("unknown URL option `{name}`: did you mean `{known}`?"),
            None => format!(
                "URL option number {position} is unknown, repeated or not valid for this scheme: \
                 expected one of {}",
                valid.join(", ")
            ),
        }))
    }
}

impl QueryOption {
    fn parse_all(query: &str) -> Result<Vec<Self>, ConnectError> {
        let (mut options, mut follows_password) = (Vec::new(), false);
        for text in query.split('&').filter(|option| !option.is_empty()) {
            let (name, value) = text.split_once('=').ok_or_else(|| {
                ConnectError::invalid(
                    "a URL option has no value: expected a pair such as lease=30s",
                )
            })?;
            let name = name.to_ascii_lowercase();
            let is_password = name.ends_with("password");
            options.push(Self {
                position: options.len() + 1,
                name,
                value: decode(value)?,
                follows_password,
            });
            follows_password |= is_password;
        }
        Ok(options)
    }

    /// Returns the valid option that this one repeats or misspells. Its name is then no secret.
    fn resembles<'a>(&self, valid: &[&'a str]) -> Option<&'a str> {
        if self.follows_password || !self.name.chars().all(|c| c.is_ascii_graphic()) {
            return None;
        }
        let distance = |known: &&str| strsim::osa_distance(&self.name, known);
        let is_close = |known: &&str| distance(known) <= (known.len() / 3).clamp(1, 2);
        valid.iter().copied().filter(is_close).min_by_key(distance)
    }
}

/// Parses the spellings of a boolean that URLs and templates use.
pub fn parse_bool(text: &str) -> Option<bool> {
    let is_any = |words: [&str; 4]| words.iter().any(|it| it.eq_ignore_ascii_case(text.trim()));
    if is_any(["true", "yes", "on", "1"]) {
        Some(true)
    } else {
        is_any(["false", "no", "off", "0"]).then_some(false)
    }
}

/// An unresolved TCP address.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct HostPort {
    /// A host name or an IP address, without brackets.
    pub host: String,
    pub port: u16,
}

impl HostPort {
    /// Parses `host`, `host:port`, `[::1]` or `[::1]:port`.
    pub fn parse(text: &str, default_port: u16) -> Result<Self, ConnectError> {
        let (host, port) = match text.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (host, port.parse().ok()),
            _ => (text, Some(default_port)),
        };
        let ipv6 = host.strip_prefix('[').and_then(|host| host.strip_suffix(']'));
        let is_malformed = host.is_empty()
            || host.contains([' ', '%', '\t', '\r', '\n', '"', '=', ';'])
            || (ipv6.is_none() && host.contains([':', '[']));
        match port {
            Some(port @ 1..) if !is_malformed => Ok(Self {
                host: ipv6.unwrap_or(host).to_owned(),
                port,
            }),
            _ => Err(ConnectError::invalid(
                "invalid server address in the URL: expected host, host:port or [::1]:port",
            )),
        }
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

fn decode(text: &str) -> Result<String, ConnectError> {
    let decoded = percent_decode_str(text).decode_utf8().map_err(|_| {
        ConnectError::invalid("the URL is not UTF-8 once decoded (write a literal % as %25)")
    })?;
    Ok(decoded.into_owned())
}

fn decode_non_empty(text: &str) -> Result<Option<String>, ConnectError> {
    (!text.is_empty()).then(|| decode(text)).transpose()
}
