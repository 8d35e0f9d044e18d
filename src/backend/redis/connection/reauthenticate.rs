//! Replaces the credentials of a live connection before they expire.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use tokio::time::sleep;

use crate::backend::credentials::{Credentials, PasswordSource};
use crate::backend::redis::config::ServerConfig;
use crate::backend::redis::error::error_code;
use crate::backend::redis::raw::RawConnection;
use crate::protocol::{BackendError, Result};
use crate::telemetry;

/// The refresh interval for credentials that do not state their expiry.
const DEFAULT_INTERVAL: Duration = Duration::from_secs(5 * 60);
const MIN_INTERVAL: Duration = Duration::from_millis(200);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(5);

/// Asks the provider again whenever half of the remaining lifetime has passed. That also suits a
/// provider that returns its cached token until shortly before the expiry.
pub async fn keep_authenticated(connection: &RawConnection, config: &ServerConfig) -> Infallible {
    let (Some(PasswordSource::Provider(provider)), Some(mut current)) =
        (&config.password, connection.credentials.clone())
    else {
        return pending().await;
    };
    let mut is_failing = false;
    loop {
        let mut delay = current.remaining().map_or(DEFAULT_INTERVAL, |it| it / 2);
        if is_failing {
            delay = delay.min(MAX_RETRY_DELAY);
        }
        sleep(delay.max(MIN_INTERVAL)).await;
        let refresh = async {
            let mut next = provider.fetch().await?;
            next.user = next.user.or(config.user.clone());
            if next.user != current.user || next.password != current.password {
                authenticate(connection, &next).await?;
            }
            Ok::<_, BackendError>(next)
        };
        let outcome = refresh.await;
        if let (Err(error), false) = (&outcome, is_failing) {
            telemetry::refresh_failed(&config.address, error);
        }
        is_failing = outcome.is_err();
        current = outcome.unwrap_or(current);
    }
}

/// If this fails, the connection keeps its previous identity.
async fn authenticate(connection: &RawConnection, credentials: &Credentials) -> Result<()> {
    let mut command = vec!["AUTH"];
    command.extend(credentials.user.as_deref());
    command.push(&credentials.password);
    match connection.send(&command).await {
        // The server's message can echo the password.
        Err(error @ BackendError::Permanent(_)) => Err(error.map_message(|message| {
            format!("the server answered AUTH with {}", error_code(message))
        })),
        result => result.map(drop),
    }
}
