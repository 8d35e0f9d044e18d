//! The URL option `ssl-mode`, which is parsed even in a build without TLS.
//!
//! The backend also accepts the spellings of other drivers: `sslMode`, `ssl=true`, `tls=true` and
//! `sslaccept=strict`, and `ssl-ca`, `ssl-cert` and `ssl-key` for the files.

use crate::error::ConnectError;
use crate::url::Url;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum SslMode {
    Disabled,
    Preferred,
    Required,
    /// Includes `VERIFY_CA`, because the driver cannot verify a chain without the host name.
    Verified,
}

impl SslMode {
    /// Consumes `ssl-mode`, or its equivalent in Connector/J, Prisma and the Go and Node drivers.
    pub fn from_url(url: &mut Url) -> Result<Option<Self>, ConnectError> {
        let names = ["ssl-mode", "ssl_mode", "sslmode", "sslaccept", "ssl", "tls"];
        let Some(value) = names.iter().find_map(|name| url.take_option(name)) else {
            return Ok(None);
        };
        Ok(Some(match &*value.to_ascii_lowercase().replace('-', "_") {
            "disabled" | "disable" | "false" => Self::Disabled,
            "preferred" | "prefer" => Self::Preferred,
            "required" | "require" | "skip_verify" | "accept_invalid_certs" => Self::Required,
            "verify_ca" | "verify_identity" | "verify_full" | "strict" | "true" => Self::Verified,
            _ => {
                return Err(ConnectError::invalid(
                    "invalid URL option `ssl-mode`: expected DISABLED, PREFERRED, REQUIRED, \
                     VERIFY_CA or VERIFY_IDENTITY",
                ));
            }
        }))
    }
}
