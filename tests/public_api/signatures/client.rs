//! Connecting, settings, credentials, inspection and simulated faults.

use super::*;

/// A provider's error, which has only `Display`.
struct Message(Rc<str>);

impl Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.0)
    }
}

fn _traits() {
    implements!([Connect]: IntoFuture<Output = Result<Client, ConnectError>, IntoFuture = Boxed<Result<Client, ConnectError>>>);
    implements!([Connect]: Debug);
}

fn _functions() {
    let _: fn(String) -> Connect = Client::connect;
    let _: [fn(Connect, Duration) -> Connect; 2] = [Connect::lease, Connect::unavailable_after];
    let _: [fn(Connect, String) -> Connect; 2] = [Connect::namespace, Connect::name];
    let _: fn(Connect, fn() -> String) -> Connect = Connect::password;
    let _: fn(Connect, u8) -> Connect = Connect::replicas;
    let _: fn(Connect) -> Connect = Connect::keep_free;
    let _: fn(Connect, &'static tokio::task::LocalKey<String>) -> Connect = Connect::carry;
    let _: fn(Connect) -> Result<Client, ConnectError> = Connect::lazy;
    let _: fn(Connect, u32) -> Connect = Connect::min_cache_window;

    let _: fn(String) -> Config = Config::new;
    let _: fn(&'static str) -> Config = Config::new;
    let _: fn(&Config) -> Connect = Config::connect;

    let _: fn(String) -> Credentials = Credentials::new;
    let _: fn(&'static str) -> Credentials = Credentials::new;
    let _: fn(Credentials, String) -> Credentials = Credentials::user;
    let _: fn(Credentials, &'static str) -> Credentials = Credentials::user;
    let _: fn(Credentials, Duration) -> Credentials = Credentials::expires_in;

    let _: fn(&Client) -> Result<Faults, LockError> = Client::faults;
    let _: [fn(&Faults); 2] = [Faults::start_outage, Faults::end_outage];
    let _: fn(&Faults, &str) -> bool = Faults::lose_lock;
}

#[cfg(feature = "fred")]
const _: fn(&fred::types::config::Config) -> Connect = Connect::from_fred;

#[cfg(feature = "redis")]
const _: fn(&redis::ConnectionInfo) -> Connect = Connect::from_redis;

#[cfg(any(feature = "tls", feature = "tls-aws-lc-rs"))]
fn _tls() {
    use tokio_rustls::rustls::ClientConfig;
    let _: fn(Connect, ClientConfig) -> Connect = Connect::tls_config;
    let _: fn(Connect, Arc<ClientConfig>) -> Connect = Connect::tls_config;
}

fn _credentials(connect: Connect) -> Connect {
    connect.credentials::<_, Message>(|| async { Ok(Credentials::new("secret")) })
}

fn _fields(config: Config, lock: LockInfo, ticket: TicketInfo) {
    let _: String = config.url;
    let _: [Option<Duration>; 2] = [config.lease, config.unavailable_after];
    let _: [Option<String>; 2] = [config.namespace, config.name];
    let _: (Option<u8>, bool) = (config.replicas, config.keep_free);
    let _: [Option<String>; 2] = [config.password, ticket.label];
    let _: bool = lock.is_paused;
    let _: Option<u32> = config.min_cache_window;
}

fn _client(client: &Client, handle: &Detached, fenced: &Fenced, token: i64) {
    yields::<Result<Guard, LockError>>(client.resume(handle));
    yields::<Result<Duration, LockError>>(client.ping());
    yields::<Result<(), LockError>>(fenced.delete(token));
}

/// Never called: these stay `#[must_use]`.
fn _must_use(connect: fn() -> Connect, secret: fn() -> Credentials) {
    #[expect(unused_must_use)]
    connect();
    #[expect(unused_must_use)]
    secret().user("");
    #[expect(unused_must_use)]
    secret().expires_in(Duration::ZERO);
}
