//! Translates the URL forms of other clients, such as Lettuce, fred, redis-py and libpq.
//!
//! Other spellings of a scheme are in [`super::scheme`], and those of SQL hosts and sockets in
//! `sql_hosts`. MySQL's names for the TLS options are in that backend.

use super::irrelevant::{is_acquire_timeout, is_irrelevant};
use super::scheme::{BackendKind, Topology, Transport};
use super::{Url, fixed_password, parse_bool};
use crate::error::ConnectError;
use crate::telemetry;

pub fn translate(url: &mut Url) -> Result<(), ConnectError> {
    // The caller reports an unknown scheme.
    let Ok(kind) = BackendKind::from_scheme(&url.scheme) else {
        return Ok(());
    };
    if url.options.iter().any(|option| is_acquire_timeout(&option.name)) {
        telemetry::acquire_timeout_ignored();
    }
    url.options.retain(|option| !is_irrelevant(&option.name, kind));
    take_credentials(url);
    if kind == BackendKind::Postgres {
        for option in &mut url.options {
            option.name = libpq_name(&option.name).to_owned();
        }
    }
    #[cfg(any(feature = "postgres", feature = "mysql"))]
    match kind {
        BackendKind::Postgres => super::sql_hosts::translate_postgres(url)?,
        BackendKind::MySql => super::sql_hosts::translate_mysql(url)?,
        _ => {}
    }
    let Some(transport) = kind.transport() else {
        return Ok(());
    };
    for option in &mut url.options {
        option.name = native_name(&option.name).to_owned();
    }
    take_redundant_options(url, transport)?;

    match kind.topology() {
        Some(Topology::Sentinel) => take_sentinel_group(url)?,
        // A cluster has only database 0.
        Some(Topology::Cluster) if url.path == ["0"] => url.path.clear(),
        Some(Topology::Cluster) => {}
        _ => return Ok(()),
    }
    while let Some(host) = url.take_option("node") {
        url.hosts.push(host);
    }
    Ok(())
}

/// Returns whether the text after the hosts ends as it does when the `redis` crate is to skip the
/// verification of certificates. The CLI may have appended options.
pub fn has_insecure_fragment(text: &str) -> bool {
    let fragment = text.split_once('#').filter(|_| !text.contains('@'));
    fragment.is_some_and(|(_, fragment)| fragment.split(['?', '&']).next() == Some("insecure"))
}

/// As in redis-py, a password before the host takes precedence over one in the query.
fn take_credentials(url: &mut Url) {
    if url.user.is_none() {
        let user = url.take_option("user").or_else(|| url.take_option("username"));
        url.user = user.filter(|user| !user.is_empty());
    }
    let password = url.take_option("password").filter(|password| !password.is_empty());
    url.password = url.password.take().or(password.map(fixed_password));
}

fn native_name(option: &str) -> &str {
    match option {
        "database" => "db",
        "clientname" | "client_name" => "name",
        "sentinelusername" | "sentinel_username" => "sentinel_user",
        "sentinelpassword" => "sentinel_password",
        "ssl_ca_certs" => "ca",
        "ssl_certfile" => "cert",
        "ssl_keyfile" => "key",
        other => other,
    }
}

/// Translates the spellings of sqlx.
fn libpq_name(option: &str) -> &str {
    match option {
        "ssl-mode" => "sslmode",
        "ssl-root-cert" | "ssl-ca" => "sslrootcert",
        "ssl-cert" => "sslcert",
        "ssl-key" => "sslkey",
        other => other,
    }
}

/// Accepts options that change nothing. The client's own connection always uses RESP3.
fn take_redundant_options(url: &mut Url, transport: Transport) -> Result<(), ConnectError> {
    if let Some(protocol) = url.take_option("protocol")
        && !matches!(
            &*protocol.to_ascii_lowercase(),
            "2" | "3" | "resp2" | "resp3"
        )
    {
        return Err(ConnectError::invalid(
            "invalid URL option `protocol`: expected 2 or 3",
        ));
    }
    if let Some(ssl) = url.take_option("ssl")
        && parse_bool(&ssl) != Some(transport == Transport::Tls)
    {
        return Err(ConnectError::invalid(
            "the URL option `ssl` contradicts the scheme: \
             expected true with a TLS scheme, and false with any other",
        ));
    }
    Ok(())
}

/// Moves a group that is given as an option to the start of the path.
fn take_sentinel_group(url: &mut Url) -> Result<(), ConnectError> {
    let Some(group) = url
        .take_option("sentinelmasterid")
        .or_else(|| url.take_option("sentinelservicename"))
    else {
        return Ok(());
    };
    if group.is_empty() || url.path.iter().any(|segment| segment.parse::<u32>().is_err()) {
        return Err(ConnectError::invalid(
            "the URL must name the Sentinel group exactly once (use the path /group[/db])",
        ));
    }
    url.path.insert(0, group);
    Ok(())
}
