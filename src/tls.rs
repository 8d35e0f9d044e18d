//! TLS client configuration, from the URL options `ca`, `cert`, `key`, `tls_name` and `skip_verify`.

use std::fmt::Display;
use std::sync::Arc;

use tokio_rustls::rustls::client::danger::{
    HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier,
};
use tokio_rustls::rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use tokio_rustls::rustls::crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::pem::PemObject;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::ParsedCertificate;
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

use crate::error::ConnectError;
use crate::url::Url;

/// The TLS options of a URL. All paths refer to PEM files.
#[derive(Clone, Default)]
pub struct TlsOptions {
    /// The trusted certificates. Defaults to the system's trust store.
    pub ca_path: Option<String>,
    /// The client's certificate chain, for mutual TLS.
    pub cert_path: Option<String>,
    pub key_path: Option<String>,
    pub server_name: Option<String>,
    /// Further names that a server reached by IP address may present.
    ip_aliases: Vec<ServerName<'static>>,
    pub skips_verification: bool,
    /// Verifies only the certificate chain, as the `verify-ca` mode of SQL databases does.
    pub skips_name_check: bool,
    /// The application's configuration, which replaces all of the above but the names.
    custom: Option<Arc<ClientConfig>>,
}

impl TlsOptions {
    /// Consumes the URL's TLS options and checks that their files can be loaded.
    pub fn from_url(url: &mut Url) -> Result<Self, ConnectError> {
        let options = Self {
            ca_path: url.take_option("ca"),
            cert_path: url.take_option("cert"),
            key_path: url.take_option("key"),
            server_name: url.take_option("tls_name"),
            ip_aliases: Vec::new(),
            skips_verification: take_skip_verify(url)?,
            skips_name_check: false,
            custom: url.tls_config.take(),
        };
        if let Some(name) = options.server_name.as_deref()
            && ServerName::try_from(name).is_err()
        {
            return Err(ConnectError::invalid(
                "invalid URL option `tls_name`: expected the host name in the server's certificate",
            ));
        }
        if options.skips_verification {
            if options.ca_path.is_some() {
                return Err(ConnectError::invalid(
                    "the URL sets `ca` but disables certificate verification (remove one of them)",
                ));
            }
            tracing::warn!(
                "TLS certificate verification is disabled, so the server is not authenticated"
            );
        }
        options.client_config()?;
        Ok(options)
    }

    /// Accepts a certificate for `host` from servers that are reached by IP address. A managed
    /// cluster announces IP addresses, but its certificate names only the endpoint in the URL.
    #[cfg(feature = "driver")]
    pub fn accept_for_ip_addresses(&mut self, host: &str) {
        if self.server_name.is_none()
            && let Ok(name @ ServerName::DnsName(_)) = ServerName::try_from(host.to_owned())
        {
            self.ip_aliases.push(name);
        }
    }

    /// Returns the options to try next if the certificate of `host` is rejected. The verifier in an
    /// application's configuration cannot be extended, so each alias needs a handshake of its own.
    #[cfg(feature = "driver")]
    pub fn fallbacks_for(&self, host: &str) -> Vec<Self> {
        if self.custom.is_none() || host.parse::<std::net::IpAddr>().is_err() {
            return Vec::new();
        }
        let expecting = |alias: &ServerName| Self {
            server_name: Some(alias.to_str().into_owned()),
            ..self.clone()
        };
        self.ip_aliases.iter().map(expecting).collect()
    }

    /// Returns the name that the certificate of `host` must be valid for.
    pub fn server_name<'a>(&'a self, host: &'a str) -> &'a str {
        self.server_name.as_deref().unwrap_or(host)
    }

    /// Builds the configuration for one connection. The files are read every time, so that a
    /// reconnect picks up rotated certificates.
    pub fn client_config(&self) -> Result<ClientConfig, ConnectError> {
        if let Some(custom) = &self.custom {
            return self.adapt(custom);
        }
        let provider = crypto_provider();
        let builder = ClientConfig::builder_with_provider(provider.clone())
            .with_safe_default_protocol_versions()
            .map_err(|error| ConnectError::invalid(format!("cannot configure TLS: {error}")))?;

        let verifier = Verifier {
            trust: (!self.skips_verification).then(|| Trust::load(self)).transpose()?,
            algorithms: provider.signature_verification_algorithms,
        };
        let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));

        match (&self.cert_path, &self.key_path) {
            (None, None) => Ok(builder.with_no_client_auth()),
            (Some(cert_path), Some(key_path)) => {
                let key = PrivateKeyDer::from_pem_file(key_path)
                    .map_err(|error| load_error("key", error))?;
                builder
                    .with_client_auth_cert(load_certificates("cert", cert_path)?, key)
                    .map_err(|error| load_error("cert", error))
            }
            _ => Err(ConnectError::invalid(
                "the URL options `cert` and `key` must be set together",
            )),
        }
    }

    fn adapt(&self, custom: &ClientConfig) -> Result<ClientConfig, ConnectError> {
        let paths = [&self.ca_path, &self.cert_path, &self.key_path];
        if self.skips_verification || paths.iter().any(|path| path.is_some()) {
            return Err(ConnectError::invalid(
                "`tls_config` contradicts the URL's certificate options (remove one of them)",
            ));
        }
        let mut config = custom.clone();
        // A configuration that is shared with an HTTP client offers protocols that servers reject.
        config.alpn_protocols.clear();
        Ok(config)
    }
}

/// Returns the process's default provider, or else the one that the Cargo feature names. rustls's
/// own choice panics if an application links two providers.
pub fn crypto_provider() -> Arc<CryptoProvider> {
    #[cfg(feature = "tls-aws-lc-rs")]
    let built_in = crypto::aws_lc_rs::default_provider;
    #[cfg(not(feature = "tls-aws-lc-rs"))]
    #[allow(deprecated, reason = "the `tls` feature selects ring")]
    let built_in = crypto::ring::default_provider;
    CryptoProvider::get_default().cloned().unwrap_or_else(|| Arc::new(built_in()))
}

/// Consumes `skip_verify`, or else its redis-py spelling.
fn take_skip_verify(url: &mut Url) -> Result<bool, ConnectError> {
    if let Some(skips) = url.take_bool("skip_verify")? {
        return Ok(skips);
    }
    match url.take_option("ssl_cert_reqs").as_deref() {
        None | Some("required" | "CERT_REQUIRED") => Ok(false),
        Some("none" | "CERT_NONE") => Ok(true),
        Some(_) => Err(ConnectError::invalid(
            "invalid URL option `ssl_cert_reqs`: expected required or none",
        )),
    }
}

/// Standard WebPKI verification, with the exceptions in [`Trust`].
#[derive(Debug)]
struct Verifier {
    /// `None` accepts any certificate. Handshake signatures are always verified.
    trust: Option<Trust>,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
struct Trust {
    roots: RootCertStore,
    /// The `ca` file. A server certificate that is itself listed here needs neither a trusted
    /// issuer nor a matching name, and may be a CA certificate. It must not have expired.
    pinned: Vec<CertificateDer<'static>>,
    skips_name_check: bool,
    ip_aliases: Vec<ServerName<'static>>,
}

impl Trust {
    fn load(options: &TlsOptions) -> Result<Self, ConnectError> {
        let mut roots = RootCertStore::empty();
        let mut pinned = Vec::new();
        if let Some(path) = &options.ca_path {
            pinned = load_certificates("ca", path)?;
            for certificate in &pinned {
                roots.add(certificate.clone()).map_err(|error| load_error("ca", error))?;
            }
        } else {
            roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        }
        Ok(Self {
            roots,
            pinned,
            ip_aliases: options.ip_aliases.clone(),
            skips_name_check: options.skips_name_check,
        })
    }

    fn verify_name(&self, certificate: &ParsedCertificate, name: &ServerName) -> Result<(), Error> {
        let is_valid_for = |alias| verify_server_name(certificate, alias).is_ok();
        if matches!(name, ServerName::IpAddress(_)) && self.ip_aliases.iter().any(is_valid_for) {
            return Ok(());
        }
        verify_server_name(certificate, name)
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer,
        intermediates: &[CertificateDer],
        name: &ServerName,
        _ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        use CertificateError::{Other, UnknownIssuer};
        let Some(trust) = &self.trust else {
            return Ok(ServerCertVerified::assertion());
        };
        let certificate = ParsedCertificate::try_from(end_entity)?;
        let chain = verify_server_cert_signed_by_trust_anchor(
            &certificate,
            &trust.roots,
            intermediates,
            now,
            self.algorithms.all,
        );
        match chain {
            // `Other` carries `CaUsedAsEndEntity`, which most self-signed certificates trigger.
            // WebPKI checks the validity period before it reports either error.
            Ok(()) | Err(Error::InvalidCertificate(Other(_) | UnknownIssuer))
                if trust.pinned.contains(end_entity) => {}
            Ok(()) if trust.skips_name_check => {}
            Ok(()) => trust.verify_name(&certificate, name)?,
            Err(error) => return Err(error),
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls12_signature(message, cert, signature, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        crypto::verify_tls13_signature(message, cert, signature, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

fn load_certificates(
    option: &str,
    path: &str,
) -> Result<Vec<CertificateDer<'static>>, ConnectError> {
    let certificates: Vec<_> = CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect)
        .map_err(|error| load_error(option, error))?;
    if certificates.is_empty() {
        return Err(load_error(option, "the file contains no certificate"));
    }
    Ok(certificates)
}

fn load_error(option: &str, cause: impl Display) -> ConnectError {
    ConnectError::invalid(format!(
        "cannot load URL option `{option}`: {cause} (expected the path of a PEM file)"
    ))
}
