//! One authenticated gRPC connection to an etcd member.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream::{self, BoxStream, StreamExt};
use hyper::client::conn::http2::{self, SendRequest};
use hyper::http::uri::{PathAndQuery, Uri};
use hyper_util::rt::TokioIo;
use prost::Message;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::client::Grpc;
use tonic::metadata::AsciiMetadataValue;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

use super::error;
use super::executor::ConnectionExecutor;
use super::method::{Lane, Method};
use super::proto::{
    AuthenticateRequest, AuthenticateResponse, KeyRange, RangeRequest, RangeResponse,
    ResponseHeader, WatchRequest, WatchResponse,
};
use super::window::Window;
use crate::backend::credentials::TrailingWhitespace;
use crate::backend::ephemeral::Change;
use crate::backend::ephemeral::transport::{
    Connected, Credentials, Dialer, Liveness, Protocol, connection_lost, transport_error,
};
use crate::protocol::{BackendError, Result};
use crate::url::{HostPort, Transport};

const REQUEST_WINDOW: usize = 256;
/// Smaller, because no caller waits for a watch to be set.
const WATCH_WINDOW: usize = 32;

#[derive(Clone)]
pub struct Connector {
    pub dialer: Dialer,
    pub transport: Transport,
    pub credentials: Option<Credentials>,
    /// A key that the client may read. It does not need to exist.
    pub header_key: String,
    pub response_timeout: Duration,
}

impl Connector {
    pub fn origin(&self, HostPort { host, port }: &HostPort) -> Option<Uri> {
        let scheme = match self.transport {
            Transport::Tls => "https",
            _ => "http",
        };
        let uri = if host.contains(':') {
            format!("{scheme}://[{host}]:{port}")
        } else {
            format!("{scheme}://{host}:{port}")
        };
        uri.parse().ok()
    }
}

#[async_trait]
impl Protocol for Connector {
    type Client = Arc<Connection>;

    async fn connect(&mut self, member: &HostPort) -> Result<Connected<Self::Client>> {
        let stream = TokioIo::new(self.dialer.dial(member, Some("h2")).await?);
        let closed = CancellationToken::new();
        let close_on_drop = closed.clone().drop_guard();
        let executor = ConnectionExecutor {
            closed: closed.clone(),
        };
        let (sender, dispatcher) =
            http2::handshake(executor, stream).await.map_err(transport_error)?;
        // Ends when the connection fails or is closed.
        let dispatcher = tokio::spawn(closed.clone().run_until_cancelled_owned(dispatcher));
        let (failures, mut failure) = mpsc::channel(1);
        let client = Arc::new(Connection {
            sender,
            origin: self.origin(member).expect("`Etcd::new` validates the hosts"),
            settings: self.clone(),
            token: watch::Sender::default(),
            liveness: Liveness::new(),
            reads: Window::new(REQUEST_WINDOW),
            writes: Window::new(REQUEST_WINDOW),
            watches: Window::new(WATCH_WINDOW),
            failures,
            closed,
        });
        match &self.credentials {
            Some(credentials) => client.authenticate(credentials).await?,
            None => drop(client.read_header().await?),
        }

        let connection = client.clone();
        let timeout = self.response_timeout;
        let driver = Box::pin(async move {
            let _close_on_drop = close_on_drop;
            tokio::select! {
                _ = dispatcher => connection_lost(),
                Some(error) = failure.recv() => error,
                Err(error) = connection.refresh_tokens() => error,
                // HTTP/2 pings would not do: etcd disconnects a client that sends them while idle,
                // and a member answers them even without a quorum.
                error = connection.liveness.monitor(timeout, || connection.read_header()) => error,
            }
        });
        Ok(Connected { client, driver })
    }
}

/// The methods of etcd's API are in `rpc.rs`.
pub struct Connection {
    pub settings: Connector,
    sender: SendRequest<Body>,
    origin: Uri,
    token: watch::Sender<Token>,
    liveness: Liveness,
    reads: Window,
    writes: Window,
    watches: Window,
    /// Makes the driver give up this member.
    failures: mpsc::Sender<BackendError>,
    closed: CancellationToken,
}

#[derive(Clone, Default)]
struct Token {
    /// `None` without credentials, or while the cluster has authentication disabled.
    header: Option<AsciiMetadataValue>,
    is_stale: bool,
}

impl Connection {
    /// Sends a request, and repeats it once if the server rejects the token.
    pub async fn call<R: Message + Default + 'static>(
        &self,
        method: Method,
        request: impl Message + Clone + 'static,
    ) -> Result<R> {
        self.while_open(async {
            if self.settings.credentials.is_none() {
                return self.unary(method, request, None).await;
            }
            let token = self.valid_token().await;
            match self.unary(method, request.clone(), token.clone()).await {
                Err(status) if error::needs_new_token(&status) => {
                    self.token.send_modify(|current| current.is_stale |= current.header == token);
                    self.unary(method, request, self.valid_token().await).await
                }
                result => result,
            }
        })
        .await
    }

    /// Makes a linearizable read, which shows that the member has a quorum.
    pub async fn read_header(&self) -> Result<ResponseHeader> {
        let request = RangeRequest::from(KeyRange::single(&self.settings.header_key));
        let response: RangeResponse = self.call(Method::READ_HEADER, request).await?;
        Ok(response.header.unwrap_or_default())
    }

    /// Sets a watch. Returns once the server has confirmed it.
    pub async fn watch(&self, range: KeyRange) -> Result<Change> {
        let create = WatchRequest {
            create_request: Some(range),
        };
        // The request stream stays open for as long as the watch.
        let ended = self.closed.child_token();
        let requests = stream::once(ready(create))
            .chain(stream::pending())
            .take_until(ended.clone().cancelled_owned())
            .boxed();
        let end_on_drop = ended.clone().drop_guard();
        let confirmed = self.while_open(async {
            let token = self.valid_token().await;
            let mut responses = self.start(Method::WATCH, requests, token).await?;
            let response: WatchResponse = next_response(&mut responses).await?;
            if response.canceled {
                return Err(Status::aborted(response.cancel_reason));
            }
            Ok(responses)
        });
        let mut responses = confirmed.await?;
        Ok(Box::pin(async move {
            let _end_on_drop = end_on_drop;
            let event = ended.run_until_cancelled(next_response(&mut responses)).await;
            event.ok_or_else(connection_lost)?.map(drop).map_err(error::classify)
        }))
    }

    /// Runs a call until the connection closes, and closes it if the member is at fault.
    async fn while_open<T>(&self, call: impl Future<Output = Result<T, Status>>) -> Result<T> {
        let outcome = self.closed.run_until_cancelled(Box::pin(call)).await;
        outcome.ok_or_else(connection_lost)?.map_err(|status| {
            let is_member_failure = error::is_member_failure(&status);
            let error = error::classify(status);
            if is_member_failure {
                let _ = self.failures.try_send(error.clone());
            }
            error
        })
    }

    async fn valid_token(&self) -> Option<AsciiMetadataValue> {
        let mut tokens = self.token.subscribe();
        let token = tokens.wait_for(|token| !token.is_stale).await.ok()?;
        token.header.clone()
    }

    /// Replaces each stale token once, however many requests it has failed.
    async fn refresh_tokens(&self) -> Result<()> {
        let mut tokens = self.token.subscribe();
        while let Some(credentials) = &self.settings.credentials {
            let _ = tokens.wait_for(|token| token.is_stale).await;
            self.authenticate(credentials).await?;
        }
        Ok(())
    }

    async fn authenticate(&self, credentials: &Credentials) -> Result<()> {
        let login = credentials.login().await?;
        let whitespace = TrailingWhitespace::of(&login.password);
        let request = AuthenticateRequest {
            name: login.user,
            password: login.password,
        };
        let mut header = match self.unary(Method::AUTHENTICATE, request, None).await {
            Ok(AuthenticateResponse { token }) => token.parse::<AsciiMetadataValue>().ok(),
            // Lets an operator deploy credentials before enabling authentication.
            Err(status) if error::is_auth_disabled(&status) => None,
            Err(status) => return Err(whitespace.explain(error::classify(status))),
        };
        if let Some(header) = &mut header {
            header.set_sensitive(true);
        }
        self.token.send_replace(Token {
            header,
            is_stale: false,
        });
        Ok(())
    }

    async fn unary<R: Message + Default + 'static>(
        &self,
        method: Method,
        request: impl Message + 'static,
        token: Option<AsciiMetadataValue>,
    ) -> Result<R, Status> {
        let requests = stream::once(ready(request)).boxed();
        let mut responses = self.start(method, requests, token).await?;
        let response = next_response(&mut responses).await?;
        responses.trailers().await?;
        Ok(response)
    }

    async fn start<R: Message + Default + 'static>(
        &self,
        method: Method,
        requests: BoxStream<'static, impl Message + 'static>,
        token: Option<AsciiMetadataValue>,
    ) -> Result<Streaming<R>, Status> {
        let mut request = Request::new(requests);
        let metadata = request.metadata_mut();
        // Makes a partitioned member fail the call instead of blocking it.
        metadata.insert("hasleader", AsciiMetadataValue::from_static("true"));
        if let Some(token) = token {
            metadata.insert("token", token);
        }
        let mut sender = self.sender.clone();
        let service = tower::service_fn(move |request| sender.send_request(request));
        // Other programs' keys below a lock's name can be part of a read, and must not fail it.
        let mut grpc =
            Grpc::with_origin(service, self.origin.clone()).max_decoding_message_size(usize::MAX);
        let path = PathAndQuery::from_static(method.path);
        let call =
            Box::pin(async move { grpc.streaming(request, path, ProstCodec::default()).await });
        let response = match method.lane {
            Lane::Urgent => Some(call.await),
            Lane::Read => self.reads.run(call).await,
            Lane::Write => self.writes.run(call).await,
            Lane::Watch => self.watches.run(call).await,
        };
        let response =
            response.ok_or_else(|| Status::unavailable("the runtime has shut down"))??;
        self.liveness.record_reply();
        Ok(response.into_inner())
    }
}

async fn next_response<R>(responses: &mut Streaming<R>) -> Result<R, Status> {
    let response = responses.message().await?;
    response.ok_or_else(|| Status::unavailable("the call ended without a response"))
}
