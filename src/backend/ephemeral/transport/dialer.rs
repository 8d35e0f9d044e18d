//! TCP and TLS streams, and the credentials that are sent over them.

use std::error::Error;
use std::iter::successors;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;

use crate::backend::net;
use crate::backend::options::{BackendOptions, Transport};
use crate::error::ConnectError;
use crate::protocol::{BackendError, Result};
#[cfg(feature = "tls")]
use crate::tls::TlsOptions;
use crate::url::{HostPort, Password, Url};

pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

#[derive(Clone)]
pub struct Credentials {
    pub user: String,
    pub password: Password,
}

impl Credentials {
    pub fn from_url(url: &Url, options: &BackendOptions) -> Result<Option<Self>, ConnectError> {
        match (url.user.clone(), options.password.clone()) {
            (Some(user), Some(password)) => Ok(Some(Self { user, password })),
            (None, None) => Ok(None),
            _ => Err(ConnectError::invalid(
                "incomplete credentials: expected both a user and a password, or neither",
            )),
        }
    }
}

#[derive(Clone)]
pub enum Dialer {
    Tcp,
    #[cfg(feature = "tls")]
    Tls(TlsOptions),
}

#[cfg_attr(not(feature = "tls"), allow(unused_variables))]
impl Dialer {
    /// Consumes the URL's TLS options, if its scheme asks for TLS.
    pub fn from_url(url: &mut Url, transport: Transport) -> Result<Self, ConnectError> {
        match transport {
            #[cfg(feature = "tls")]
            Transport::Tls => TlsOptions::from_url(url).map(Self::Tls),
            #[cfg(not(feature = "tls"))]
            Transport::Tls => Err(crate::backend::options::missing_feature("tls")),
            _ => Ok(Self::Tcp),
        }
    }

    /// Opens a stream. `alpn` is the application protocol to negotiate over TLS.
    pub async fn dial(&self, member: &HostPort, alpn: Option<&str>) -> Result<Box<dyn Stream>> {
        let address = net::resolve(member).await.map_err(transport_error)?;
        let stream = TcpStream::connect(address).await.map_err(transport_error)?;
        stream.set_nodelay(true).map_err(transport_error)?;
        match self {
            Self::Tcp => Ok(Box::new(stream)),
            #[cfg(feature = "tls")]
            Self::Tls(options) => {
                // The files were valid at first, so they are probably being replaced.
                let mut config = options.client_config().map_err(transport_error)?;
                config.alpn_protocols.extend(alpn.map(Vec::from));
                let name = options
                    .server_name(&member.host)
                    .to_owned()
                    .try_into()
                    .map_err(|_| {
                        BackendError::permanent("the host is not a valid TLS name (set `tls_name`)")
                    })?;
                let connector = tokio_rustls::TlsConnector::from(std::sync::Arc::new(config));
                Ok(Box::new(
                    connector
                        .connect(name, stream)
                        .await
                        .map_err(transport_error)?,
                ))
            }
        }
    }
}

/// Classifies a failed connection by its root cause. Only a rejected certificate is permanent.
pub fn transport_error(error: impl Error + 'static) -> BackendError {
    let causes = successors(Some(&error as &dyn Error), |&error| error.source());
    // The HTTP/2 layer preserves only the text of a TLS error.
    let cause = causes.last().unwrap_or(&error).to_string();
    if cause.contains("invalid peer certificate") {
        BackendError::Permanent(format!(
            "{cause} (check the URL options `ca` and `tls_name`)"
        ))
    } else if cause.contains("received fatal alert") && !cause.contains("InternalError") {
        BackendError::Permanent(format!("{cause} (check the URL options `cert` and `key`)"))
    } else {
        BackendError::transient(cause.split(" (os error").next().unwrap_or_default())
    }
}
