//! Decides from a URL whether connections use TLS, and how the server is verified.
//!
//! `sslmode` has its libpq meaning. Without it, any other TLS option makes TLS mandatory, so that a
//! URL that names a certificate never falls back to plaintext by default. That is stricter than
//! libpq. As there, `sslmode` and the certificates apply only to the URL's TCP hosts, and
//! `channel_binding=require` fails on a Unix socket.

use tokio_postgres::config::ChannelBinding;

use crate::error::ConnectError;
#[cfg(feature = "any-tls")]
use crate::tls::TlsOptions;
use crate::url::Url;

/// The values of `sslmode`, from weakest to strongest.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
pub enum Mode {
    Disable,
    Allow,
    Prefer,
    Require,
    VerifyCa,
    VerifyFull,
}

const MODES: &[(&str, Mode)] = &[
    ("disable", Mode::Disable),
    ("allow", Mode::Allow),
    ("prefer", Mode::Prefer),
    ("require", Mode::Require),
    ("verify-ca", Mode::VerifyCa),
    ("verify-full", Mode::VerifyFull),
];

pub struct Encryption {
    pub mode: Mode,
    #[cfg(feature = "any-tls")]
    pub tls: TlsOptions,
}

/// The paths in `sslrootcert`, `sslcert` and `sslkey`.
#[derive(Default, PartialEq)]
struct Files {
    root: Option<String>,
    cert: Option<String>,
    key: Option<String>,
}

impl Encryption {
    pub fn from_url(url: &mut Url, binding: ChannelBinding) -> Result<Self, ConnectError> {
        let mut take_path = |name| url.take_option(name).filter(|path| !path.is_empty());
        let mut files = Files {
            root: take_path("sslrootcert"),
            cert: take_path("sslcert"),
            key: take_path("sslkey"),
        };
        let requires_tls =
            url.take_choice("ssl", &[("true", ())])?.is_some() || url.has_tls_options();
        let minimum = if files.root.take_if(|root| root == "system").is_some() {
            // A public CA issues certificates to anyone, so only the name identifies the server.
            Mode::VerifyFull
        } else if requires_tls || binding == ChannelBinding::Require {
            Mode::Require
        } else {
            Mode::Disable
        };
        let mode = match url.take_choice("sslmode", MODES)? {
            Some(mode) if mode >= minimum => mode,
            // libpq accepts this pair, and channel binding then fails without TLS.
            Some(Mode::Prefer) if minimum == Mode::Require && !requires_tls => minimum,
            Some(_) => {
                return Err(ConnectError::invalid(
                    "the URL option `sslmode` is too weak for the other TLS options (use sslmode=verify-full)",
                ));
            }
            None if minimum > Mode::Disable => minimum,
            None if files != Files::default() => Mode::Require,
            None => Mode::Prefer,
        };
        if mode == Mode::Disable {
            files = Files::default();
        }
        Self::new(mode, files, url)
    }

    pub fn verifies_server(&self) -> bool {
        #[cfg(feature = "any-tls")]
        return !self.tls.skips_verification;
        #[cfg(not(feature = "any-tls"))]
        false
    }

    #[cfg(not(feature = "any-tls"))]
    fn new(mode: Mode, _: Files, _: &mut Url) -> Result<Self, ConnectError> {
        if mode >= Mode::Require {
            return Err(ConnectError::invalid(
                "the URL requires TLS, which this build does not support (enable lockwright's `tls` feature)",
            ));
        }
        Ok(Self {
            mode: Mode::Disable,
        })
    }

    #[cfg(feature = "any-tls")]
    fn new(mode: Mode, files: Files, url: &mut Url) -> Result<Self, ConnectError> {
        let mut tls = TlsOptions::default();
        if url.has_tls_options() {
            // As on every backend, these options verify the server unless `skip_verify` is set.
            tls = TlsOptions::from_url(url)?;
            tls.skips_name_check = mode == Mode::VerifyCa;
        } else {
            tls.skips_verification = mode < Mode::VerifyCa && files.root.is_none();
            tls.skips_name_check = mode < Mode::VerifyFull;
        }
        files.add_to(&mut tls)?;
        if tls.skips_verification && (mode >= Mode::VerifyCa || tls.ca_path.is_some()) {
            return Err(ConnectError::invalid(
                "the URL option `skip_verify` contradicts `sslmode` or `sslrootcert` (remove one of them)",
            ));
        }
        if mode == Mode::VerifyCa && tls.ca_path.is_none() {
            return Err(ConnectError::invalid(
                "sslmode=verify-ca needs the URL option `sslrootcert` (or use verify-full with the system's trust store)",
            ));
        }
        tls.client_config().map_err(with_libpq_names)?;
        Ok(Self { mode, tls })
    }
}

#[cfg(feature = "any-tls")]
impl Files {
    fn add_to(self, tls: &mut TlsOptions) -> Result<(), ConnectError> {
        for (path, slot) in [
            (self.root, &mut tls.ca_path),
            (self.cert, &mut tls.cert_path),
            (self.key, &mut tls.key_path),
        ] {
            if let Some(path) = path
                && slot.replace(path).is_some()
            {
                return Err(ConnectError::invalid(
                    "the URL names a TLS file twice (use either ca, cert and key, or sslrootcert, sslcert and sslkey)",
                ));
            }
        }
        Ok(())
    }
}

/// Makes an error about a file name the option as the URL spells it.
#[cfg(feature = "any-tls")]
fn with_libpq_names(error: ConnectError) -> ConnectError {
    ConnectError::invalid(
        error
            .to_string()
            .replace("`ca`", "`sslrootcert`")
            .replace("`cert`", "`sslcert`")
            .replace("`key`", "`sslkey`"),
    )
}
