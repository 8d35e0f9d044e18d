//! `lockwright dashboard`: a live web view of holders, waiters and deadlocks.
//!
//! Every request passes [`access`]. The backend is scanned by a single [`poller`], however many
//! browsers are open. The page, `assets/app.js`, only presents the server's analysis. Start reading
//! at [`routes`].

use std::io::{IsTerminal, stdout};
use std::net::SocketAddr;
use std::time::Duration;

use axum::middleware::from_fn_with_state;
use gethostname::gethostname;
use lockwright::{Client, cli_support};
use tokio::net::TcpListener;

use crate::exit::{self, CliError, Result};
use crate::output;
use access::Token;
use handoffs::HandoffHistory;
use jobs::Jobs;
use owners::OwnerIds;
use poller::Poller;
use routes::AppState;

mod access;
mod handoffs;
mod jobs;
mod owners;
mod pacer;
mod poller;
mod routes;
mod trend;

/// Shorter than the library's default, so that the page shows an outage promptly.
const UNAVAILABLE_AFTER: Duration = Duration::from_secs(2);

/// Serve a live web dashboard of holders, waiters and deadlocks
///
/// Every request needs the access token in the printed URL. It changes on each start, unless you set
/// LOCKWRIGHT_DASHBOARD_TOKEN to a random text of at least 16 characters. That token is printed only
/// to a terminal.
#[derive(clap::Args)]
pub struct Dashboard {
    /// Address to listen on
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7117")]
    listen: SocketAddr,
    /// Show locks, but refuse to release them
    #[arg(long)]
    read_only: bool,
}

impl Dashboard {
    pub async fn execute(self, url: &str) -> Result<exit::Code> {
        let token = Token::from_env()?;
        let connect = lockwright::cli_support::inspecting(Client::connect(url));
        let client = connect.unavailable_after(UNAVAILABLE_AFTER).await?;
        let listener = TcpListener::bind(self.listen).await.map_err(|error| {
            let message = format!(
                "cannot listen on {}: {error} (choose another address with --listen)",
                self.listen
            );
            CliError::new(exit::ERROR, message)
        })?;
        let address = listener.local_addr()?;
        output::stdout(&(page_url(address, &token) + "\n"));

        let router = routes::router(AppState {
            backend_label: backend_label(url).to_owned(),
            namespace: cli_support::namespace(url)?,
            owner_ids: OwnerIds::default(),
            poller: Poller::spawn(client.clone()),
            handoffs: HandoffHistory::subscribe(url),
            jobs: Jobs::default(),
            read_only: self.read_only,
            client,
        });
        axum::serve(
            listener,
            router.layer(from_fn_with_state(token, access::authorize)),
        )
        .await?;
        Ok(exit::SUCCESS)
    }
}

fn page_url(address: SocketAddr, token: &Token) -> String {
    let host = if address.ip().is_unspecified() {
        format!("{}:{}", gethostname().display(), address.port())
    } else {
        address.to_string()
    };
    // A service's output goes to a log, where a fixed token would stay valid.
    if token.is_fixed && !stdout().is_terminal() {
        format!("http://{host}/")
    } else {
        format!("http://{host}/?{}", token.query())
    }
}

/// Strips the scheme, credentials and options from a backend URL.
fn backend_label(url: &str) -> &str {
    let url = url.split('?').next().unwrap_or(url);
    url.rsplit_once('@')
        .or(url.split_once("://"))
        .map_or(url, |(_, address)| address)
}
