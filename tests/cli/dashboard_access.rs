//! Who may see the dashboard, and who may release locks through it.

use lockwright::Client;
use serde_json::json;
use support::http::{JSON, request};
use support::server::Server;
use support::time::with_timeout;

use crate::Result;
use crate::harness::browser::Browser;
use crate::harness::dashboard::Dashboard;
use crate::harness::terminal::{CTRL_C, Terminal};
use crate::harness::{Fixture, Outcome};

/// Returns the body of a request that releases the only lock.
async fn release_body(client: &Client) -> Result<String> {
    let lock = client.inspect("*").await?.remove(0);
    Ok(json!({ "name": lock.name, "tickets": [lock.holders[0].ticket] }).to_string())
}

async fn log_in(browser: &Browser, token: &str) -> Result {
    browser.wait_for("form", "access token").await?;
    browser
        .evaluate(&format!(
            "document.querySelector('input').value = {token:?}"
        ))
        .await?;
    browser.click("button").await
}

fn token(dashboard: &Dashboard) -> &str {
    dashboard.query().strip_prefix("?token=").expect("a token in the URL")
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn page_opens_only_with_the_right_token() -> Result {
    let fixture = Fixture::new().await?;
    let _guard = fixture.client.lock("invoice").await?;
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let browser = Browser::open(&format!("http://127.0.0.1:{}/#/invoice", dashboard.port)).await?;
    browser.wait_for("form", "access token").await?;
    assert!(!browser.has_text("body", "is wrong").await?);
    log_in(&browser, "guess").await?;
    browser.wait_for("form", "That token is wrong").await?;
    log_in(&browser, &format!(" {} ", token(&dashboard))).await?;
    browser.wait_for("#holds", "web-3").await?;
    browser.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn prompts_for_the_new_token_after_a_restart() -> Result {
    let server = Server::start();
    let mut first = Dashboard::start(&server.url()).await?;
    let browser = first.open("/").await?;
    browser.wait_for("#none", "No locks yet").await?;

    first.process.child.kill().await?;
    let address = format!("127.0.0.1:{}", first.port);
    let second = Dashboard::start_with(&mut Dashboard::command(&server.url(), &address)).await?;
    log_in(&browser, token(&second)).await?;
    browser.wait_for("#none", "No locks yet").await?;
    browser.close().await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn every_address_requires_the_token() -> Result {
    let Fixture { server, client } = Fixture::new().await?;
    for address in ["127.0.0.1:0", "0.0.0.0:0"] {
        let guard = client.lock("a").await?;
        let release = release_body(&client).await?;
        let dashboard =
            Dashboard::start_with(&mut Dashboard::command(&server.url(), address)).await?;
        for route in [
            "GET /",
            "GET /locks",
            "GET /overview",
            "GET /slots",
            "POST /release",
        ] {
            for query in ["", "?token=", "?token=guess"] {
                let response =
                    request(dashboard.port, &format!("{route}{query}"), JSON, &release).await?;
                assert_eq!(response.status, 401, "{route}{query} on {address}");
            }
        }
        let proxied = dashboard.request("GET /locks", "Host: locks.example", "").await?;
        assert_eq!(proxied.status, 200);

        let first = dashboard.request("POST /release", JSON, &release).await?;
        assert_eq!(first.body, r#"{"released":true}"#);
        with_timeout("the lock to be lost", guard.lost()).await;
        let repeated = dashboard.request("POST /release", JSON, &release).await?;
        assert_eq!(repeated.body, r#"{"released":false}"#);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn environment_sets_a_fixed_token() -> Result {
    let server = Server::start();
    for (variable, query, status) in [
        ("0123456789k3+y/w=", "token=0123456789k3+y/w=", 200),
        (
            "\"0123456789k3+y/w=\"\n",
            "from=proxy&token=0123456789k3%2By%2Fw%3D",
            200,
        ),
        ("exactly 16 chars", "token=exactly+16+chars", 200),
        ("0123456789k3+y/w=", "token=0123456789k3", 401),
        (" \n", "token=", 401),
    ] {
        let mut command = Dashboard::command(&server.url(), "127.0.0.1:0");
        let dashboard =
            Dashboard::start_with(command.env("LOCKWRIGHT_DASHBOARD_TOKEN", variable)).await?;
        let response = request(dashboard.port, &format!("GET /?{query}"), JSON, "").await?;
        assert_eq!(response.status, status, "{query} for {variable:?}");
        let is_random = variable.trim().is_empty();
        assert_eq!(
            dashboard.query().is_empty(),
            !is_random,
            "{}",
            dashboard.process.line
        );
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn fixed_token_is_printed_to_a_terminal() -> Result {
    let fixture = Fixture::new().await?;
    let script = r#"LOCKWRIGHT_DASHBOARD_TOKEN=0123456789abcdef+ exec "$PROGRAM" dashboard --listen 127.0.0.1:0"#;
    let mut terminal = Terminal::start(&fixture, script)?;
    terminal.wait_for("/?token=0123456789abcdef%2B").await?;
    terminal.press(CTRL_C).await?;
    terminal.wait_for("code ").await
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn short_fixed_token_is_refused() -> Result {
    let fixture = Fixture::new().await?;
    for token in ["0123456789abcde", "'0123456789abcde'\n", "éééééééé"] {
        let mut command = fixture.command("dashboard --listen 127.0.0.1:0");
        let outcome =
            Outcome::of(command.env("LOCKWRIGHT_DASHBOARD_TOKEN", token).spawn()?).await?;
        outcome.assert_error(125, "at least 16 characters");
        assert!(
            outcome.stdout.is_empty() && !outcome.stderr.contains(token),
            "{outcome:?}"
        );
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn refuses_a_release_from_another_origin() -> Result {
    let fixture = Fixture::new().await?;
    let dashboard = Dashboard::start(&fixture.server.url()).await?;
    let _guard = fixture.client.lock("a").await?;
    let body = release_body(&fixture.client).await?;
    // Another origin can send a plain-text POST without a CORS preflight, but not JSON.
    let simple = dashboard.request("POST /release", "Content-Type: text/plain", &body).await?;
    assert_eq!(simple.status, 415);
    let preflight =
        dashboard.request("OPTIONS /release", "Origin: http://evil.example", "").await?;
    assert_eq!(preflight.status, 405);

    for (headers, status, text) in [
        ("Origin: http://other.invalid", 403, "Origin"),
        ("Origin: http://localhost:1", 403, "Origin"),
        ("Origin: null", 403, "Origin"),
        ("Sec-Fetch-Site: same-site", 403, "Origin"),
        ("Origin: http://localhost", 200, r#""released":true"#),
        (
            "Origin: https://proxy.invalid\r\nSec-Fetch-Site: same-origin",
            200,
            r#""released":false"#,
        ),
    ] {
        let headers = format!("{JSON}\r\n{headers}");
        let response = dashboard.request("POST /release", &headers, &body).await?;
        assert_eq!(response.status, status, "{headers}");
        assert!(response.body.contains(text), "{}", response.body);
    }
    Ok(())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn read_only_page_shows_escaped_names_and_cannot_release() -> Result {
    let fixture = Fixture::new().await?;
    let mut command = Dashboard::command(&fixture.server.url(), "127.0.0.1:0");
    let dashboard = Dashboard::start_with(command.arg("--read-only")).await?;
    let guard = fixture.client.lock("a\u{202e}b").await?;
    let body = release_body(&fixture.client).await?;
    assert_eq!(
        dashboard.request("POST /release", JSON, &body).await?.status,
        403
    );

    let browser = dashboard.open("/#/a%E2%80%AEb").await?;
    browser.wait_for("#holds", "web-3").await?;
    browser.wait_for("#list", r"a\u{202e}b").await?;
    for condition in [
        r"!document.body.innerHTML.includes('\u202e')",
        "document.querySelector('#holds button').hidden",
    ] {
        assert_eq!(browser.evaluate(condition).await?, true, "{condition}");
    }
    browser.close().await?;
    Ok(guard.unlock().await?)
}
