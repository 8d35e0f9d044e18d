//! TLS and authentication, against servers that require them.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};

use lockwright::{Client, ConnectError};
use support::proxy::Proxy;
use support::time::with_timeout;
use support::tls::CertificateAuthority;

use super::database::Database;
use crate::Result;

const ACCESS_RULES: &str = "
    hostnossl all postgres 127.0.0.1/32 trust
    host      all either   127.0.0.1/32 trust
    hostssl   all app      127.0.0.1/32 scram-sha-256
    hostssl   all client   127.0.0.1/32 cert";

/// Starts a server whose certificate is valid only for `redis.internal`.
async fn start(authority: &CertificateAuthority) -> Result<Database> {
    let mut database = Database::start().await?;
    database
        .execute(
            "ALTER ROLE app SUPERUSER PASSWORD 'sesame';
        CREATE ROLE client LOGIN SUPERUSER;
        CREATE ROLE either LOGIN SUPERUSER",
        )
        .await?;
    database.write_file("pg_hba.conf", ACCESS_RULES).await?;
    database
        .write_file("postgresql.auto.conf", "ssl = on\nssl_ca_file = 'ca.crt'")
        .await?;
    install_certificate(&mut database, authority, "other").await?;
    Ok(database)
}

async fn install_certificate(
    database: &mut Database,
    authority: &CertificateAuthority,
    name: &str,
) -> Result {
    database.write_file("ca.crt", &authority.text("ca.pem")).await?;
    database
        .write_file("server.crt", &authority.text(&format!("{name}.pem")))
        .await?;
    database
        .write_file("server.key", &authority.text(&format!("{name}.key")))
        .await?;
    database.restart().await
}

#[derive(Debug)]
enum Outcome {
    Encrypted,
    Plaintext,
    Refused(&'static str),
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn tls_options_have_their_documented_meanings() -> Result {
    use Outcome::{Encrypted, Plaintext, Refused};
    let (authority, untrusted) = (CertificateAuthority::new(), CertificateAuthority::new());
    let database = start(&authority).await?;
    #[rustfmt::skip]
    let cases = [
        ("either", "", Encrypted),
        ("either", "sslmode=disable", Plaintext),
        ("either", "sslmode=allow", Plaintext),
        ("either", "ssl=true", Encrypted),
        ("either", "skip_verify=true", Encrypted),
        ("either", "sslmode=verify-ca&sslrootcert=$OURS/ca.pem", Encrypted),
        ("either", "sslmode=require&sslrootcert=$OURS/ca.pem", Encrypted),
        ("either", "ca=$OURS/ca.pem&tls_name=redis.internal", Encrypted),
        // The server would accept these in plaintext.
        ("either", "sslmode=require&sslrootcert=$OTHER/ca.pem", Refused("certificate")),
        ("either", "sslmode=verify-ca&sslrootcert=$OTHER/ca.pem", Refused("certificate")),
        ("either", "sslrootcert=$OTHER/ca.pem", Refused("certificate")),
        ("either", "sslmode=verify-full&sslrootcert=$OURS/ca.pem", Refused("not valid for name")),
        ("either", "ca=$OURS/ca.pem", Refused("not valid for name")),
        ("either", "sslmode=verify-full", Refused("UnknownIssuer")),
        ("either", "sslrootcert=system", Refused("UnknownIssuer")),
        ("either", "sslmode=require&skip_verify=false", Refused("UnknownIssuer")),
        ("either", "channel_binding=require", Refused("channel binding")),
        ("postgres", "sslmode=require", Refused("pg_hba.conf")),
        ("postgres", "", Plaintext),
        ("app:sesame", "sslmode=require&channel_binding=require", Encrypted),
        ("app:sesame", "sslmode=allow", Encrypted),
        ("app:sesame", "sslmode=disable", Refused("no encryption")),
        ("app:wrong", "", Refused("password authentication failed")),
        ("app", "sslmode=require", Refused("requires a password")),
        ("client", "sslmode=require&sslcert=$OURS/client.pem&sslkey=$OURS/client.key", Encrypted),
        ("client", "sslmode=require&sslcert=$OTHER/client.pem&sslkey=$OTHER/client.key", Refused("alert")),
        ("client", "sslmode=require", Refused("client certificate")),
    ];
    for (index, (credentials, options, expected)) in cases.into_iter().enumerate() {
        let options = options
            .replace("$OURS/", &authority.path("").to_string_lossy())
            .replace("$OTHER/", &untrusted.path("").to_string_lossy());
        let url = format!(
            "{}?application_name=case{index}&{options}",
            database.url_as(credentials)
        );
        match (Client::connect(&url).await, &expected) {
            (Ok(client), Encrypted | Plaintext) => {
                client.lock("a").await?.unlock().await?;
                let sql = format!(
                    "SELECT ssl FROM pg_stat_ssl JOIN pg_stat_activity USING (pid)
                    WHERE application_name = 'case{index}'"
                );
                assert_eq!(
                    database.value::<bool>(&sql).await?,
                    matches!(expected, Encrypted),
                    "{url}"
                );
            }
            (Err(ConnectError::Refused(message)), Refused(reason)) => {
                assert!(
                    message.contains(reason) && !message.contains("sesame"),
                    "{url}: {message}"
                );
            }
            (outcome, _) => panic!("{url}: expected {expected:?}, got {outcome:?}"),
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn holds_survive_rotation_of_passwords_and_certificates() -> Result {
    let (old, new) = (CertificateAuthority::new(), CertificateAuthority::new());
    let mut database = start(&old).await?;
    install_certificate(&mut database, &old, "server").await?;
    let files = ["ca.pem", "client.pem", "client.key"];
    let [ca, cert, key] = files.map(|name| old.path(name).display().to_string());
    let password = Arc::new(Mutex::new("sesame"));
    let provider = password.clone();
    let clients = [
        Client::connect(format!(
            "{}?ca={ca}&cert={cert}&key={key}",
            database.url_as("client")
        ))
        .await?,
        Client::connect(format!(
            "{}?sslmode=verify-full&sslrootcert={ca}",
            database.url_as("app")
        ))
        .password(move || provider.lock().unwrap().to_string())
        .await?,
    ];
    let guards = [clients[0].lock("a").await?, clients[1].lock("b").await?];

    database.execute("ALTER ROLE app PASSWORD 'rotated'").await?;
    install_certificate(&mut database, &new, "server").await?;
    assert!(clients[0].ping().await.is_err_and(|error| error.is_retryable()));
    for name in files {
        fs::copy(new.path(name), old.path(name))?;
    }
    assert!(clients[1].ping().await.is_err_and(|error| error.is_retryable()));
    *password.lock().unwrap() = "rotated";

    for client in &clients {
        assert_eq!(client.inspect("*").await?.len(), 2);
    }
    for guard in guards {
        guard.unlock().await?;
    }
    Ok(())
}

/// A plaintext retry would expose the password and, if it succeeded, the whole session.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn errors_unrelated_to_tls_cause_no_plaintext_fallback() -> Result {
    let mut database = start(&CertificateAuthority::new()).await?;
    database.client().await?;
    let rules = format!("{ACCESS_RULES}\nhostnossl all app 127.0.0.1/32 password");
    database.write_file("pg_hba.conf", &rules).await?;
    database.restart().await?;

    // Only the first attempt has a stale password, so a fallback would succeed.
    let is_stale = Arc::new(AtomicBool::new(false));
    let provider = is_stale.clone();
    let client = Client::connect(database.url_as("app"))
        .password(move || {
            if provider.swap(false, SeqCst) {
                "stale"
            } else {
                "sesame"
            }
            .to_owned()
        })
        .await?;
    is_stale.store(true, SeqCst);
    let sessions = "FROM pg_stat_ssl JOIN pg_stat_activity USING (pid) WHERE usename = 'app'";
    database
        .execute(&format!(
            "SELECT pg_terminate_backend(pid, 10000) {sessions}"
        ))
        .await?;

    client.lock("a").await?.unlock().await?;
    assert!(!is_stale.load(SeqCst), "the client did not reconnect");
    assert!(database.value::<bool>(&format!("SELECT bool_and(ssl) {sessions}")).await?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs PostgreSQL"]
async fn connection_lost_after_the_handshake_causes_no_plaintext_fallback() -> Result {
    let database = start(&CertificateAuthority::new()).await?;
    let proxy = Proxy::to(database.server.port());
    let url = database.server.url_at(proxy.port());
    // A new session reads this catalog after authentication.
    database.execute("BEGIN; LOCK pg_db_role_setting").await?;
    let connect = tokio::spawn(Client::connect(url.replace("postgres@", "either@")).into_future());
    with_timeout("the session to block", async {
        let is_blocked = "SELECT bool_or(NOT granted) FROM pg_locks";
        while !database.value::<bool>(is_blocked).await.unwrap() {}
    })
    .await;
    proxy.disconnect();
    database.execute("COMMIT").await?;

    let _client = connect.await??;
    let is_encrypted = "SELECT bool_and(ssl) FROM pg_stat_ssl JOIN pg_stat_activity USING (pid)
        WHERE usename = 'either'";
    assert!(database.value::<bool>(is_encrypted).await?);
    Ok(())
}

#[cfg(feature = "cli")]
#[tokio::test]
#[ignore = "needs PostgreSQL"]
async fn doctor_reports_an_unverified_server() -> Result {
    let authority = CertificateAuthority::new();
    let database = start(&authority).await?;
    let verified = format!("?sslrootcert={}", authority.path("ca.pem").display());
    for (options, is_verified) in [("", false), (&*verified, true)] {
        let client = Client::connect(database.url_as("either") + options).await?;
        let report = format!("{:?}", lockwright::cli_support::diagnose(&client).await);
        assert!(report.contains("with TLS"), "{report}");
        assert_eq!(!report.contains("not verified"), is_verified, "{report}");
    }
    Ok(())
}
