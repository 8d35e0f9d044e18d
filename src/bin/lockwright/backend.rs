//! The global options that select the backend.

use lockwright::cli_support::{
    WrittenDuration, clean_url, expected_duration, namespace, unit_warnings,
};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};

use crate::exit::{self, CliError, Result};

#[derive(clap::Args)]
pub struct BackendArgs {
    /// Backend URL, such as redis://host:6379 or mysql://user@host/database. All clients that share
    /// a lock must use the same backend. If the URL has a password, use the environment variable,
    /// because other users can read a command line
    #[arg(long, global = true, env = "LOCKWRIGHT_URL", hide_env_values = true)]
    url: Option<String>,
    /// How long the locks of a crashed process stay held (30s by default). Overrides the URL
    #[arg(long, global = true, value_name = "DURATION", value_parser = parse_lease)]
    lease: Option<WrittenDuration>,
    /// The key prefix. Clients share locks only within a namespace. Overrides the URL
    ///
    /// If only LOCKWRIGHT_NAMESPACE names a namespace, the command is refused.
    #[arg(long, global = true)]
    namespace: Option<String>,
}

impl BackendArgs {
    /// Returns the URL with the flags merged in, so that the command of `run` inherits them.
    pub fn url(&self) -> Result<String> {
        let unusable = |problem| {
            let message = format!("{problem}: pass --url redis://HOST or set LOCKWRIGHT_URL");
            CliError::new(exit::ERROR, message)
        };
        let mut url = clean_url(self.url.as_deref().unwrap_or_default());
        if url.is_empty() {
            return Err(unusable("no backend URL"));
        }
        if url.starts_with("memory:") {
            return Err(unusable("memory:// locks are not shared between processes"));
        }
        if let Some(lease) = self.lease {
            url = with_option(&url, "lease", &format!("{}ms", lease.length.as_millis()));
        }
        if let Some(namespace) = &self.namespace {
            url = with_option(&url, "namespace", namespace);
        }
        check_namespace_variable(&url)?;
        Ok(url)
    }

    /// Returns a message for each setting that is valid, but probably not meant.
    pub fn warnings(&self) -> Vec<String> {
        let of_flag = self.lease.and_then(|lease| lease.warning("lease"));
        let of_url = self.url().map(|url| unit_warnings(&url)).unwrap_or_default();
        of_flag.into_iter().chain(of_url).map(|warning| warning.to_string()).collect()
    }
}

/// Refuses to use the default namespace while LOCKWRIGHT_NAMESPACE names another. Obeying it would move
/// the locks of scripts that already set it, so that old and new runs no longer exclude each other.
fn check_namespace_variable(url: &str) -> Result<()> {
    let variable = std::env::var_os("LOCKWRIGHT_NAMESPACE").unwrap_or_default();
    let variable = variable.to_string_lossy();
    let (named, (_, query)) = (variable.trim(), split_query(url));
    let is_explicit = query.split('&').any(|option| has_name(option, "namespace"));
    if named.is_empty() || is_explicit || named == namespace(url)? {
        return Ok(());
    }
    let message = format!(
        "LOCKWRIGHT_NAMESPACE is {named:?}, but it does not select the namespace (pass --namespace \
         NAME, add ?namespace=NAME to LOCKWRIGHT_URL, or unset the variable to use {})",
        describe_namespace(url)?
    );
    Err(CliError::new(exit::ERROR, message))
}

fn parse_lease(text: &str) -> Result<WrittenDuration, &'static str> {
    WrittenDuration::parse(text).ok_or_else(|| expected_duration(text))
}

/// Names the namespace that `url` selects, for a message that nothing was found there.
pub fn describe_namespace(url: &str) -> Result<String> {
    Ok(match namespace(url)?.as_str() {
        "" => "the empty namespace".to_owned(),
        namespace => format!("namespace {namespace:?}"),
    })
}

fn with_option(url: &str, name: &str, value: &str) -> String {
    let (address, query) = split_query(url);
    let replacement = format!("{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC));
    let options: Vec<_> = query
        .split('&')
        .filter(|option| !option.is_empty() && !has_name(option, name))
        .chain([replacement.as_str()])
        .collect();
    format!("{address}?{}", options.join("&"))
}

fn split_query(url: &str) -> (&str, &str) {
    url.split_once('?').unwrap_or((url, ""))
}

fn has_name(option: &str, name: &str) -> bool {
    option
        .split_once('=')
        .is_some_and(|(written, _)| written.eq_ignore_ascii_case(name))
}
