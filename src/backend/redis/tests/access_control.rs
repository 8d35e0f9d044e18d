//! ACL rules, disabled commands and passwords.

use std::collections::BTreeSet;

use support::logs;
use support::server::Server;

use super::harness::{assert_lock_lifecycle, permanent_error};
use crate::backend::redis::error::REQUIRED_ACL;
use crate::backend::redis::scripts;
use crate::{Client, ConnectError};

/// Creates or replaces a user that has only `rules`, and returns its URL.
pub fn restricted_url(server: &Server, rules: &str) -> String {
    let rules = rules.replace("NAMESPACE", "lw");
    let mut command = vec!["ACL", "SETUSER", "worker", "reset", "on", ">open sesame"];
    command.extend(rules.split_whitespace());
    server.connection().ok(&command);
    format!("redis://worker:open%20sesame@127.0.0.1:{}/1", server.port())
}

fn server_without(commands: &[&str]) -> Server {
    let arguments = commands.iter().flat_map(|name| ["--rename-command", name, ""]);
    Server::start_with(&arguments.collect::<Vec<_>>())
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn required_acl_is_sufficient() {
    let server = Server::start();
    assert_lock_lifecycle(&restricted_url(&server, REQUIRED_ACL)).await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn error_names_the_missing_permission() {
    let server = Server::start();
    for (rule, expected) in [
        ("+select", "'select'"),
        ("+subscribe", "'subscribe'"),
        ("&NAMESPACE:wake:*", "channel"),
        ("+script|load", "'script"),
        ("+evalsha", "'evalsha'"),
        ("+hgetall", "run th"),
    ] {
        let url = restricted_url(&server, &REQUIRED_ACL.replacen(rule, "", 1));
        // The error for a subscription races with the next command.
        let attempts = if expected == "channel" { 30 } else { 1 };
        for _ in 0..attempts {
            let message = permanent_error(&url).await;
            assert!(message.contains(expected), "{rule}: {message}");
            assert!(message.contains(REQUIRED_ACL), "{rule}: {message}");
        }
    }
    let with_keys = |keys| restricted_url(&server, &REQUIRED_ACL.replacen("~NAMESPACE:*", keys, 1));
    let message = permanent_error(&with_keys("")).await;
    assert!(
        message.ends_with("(add the ACL rule ~lw:{lockwright:*)"),
        "{message}"
    );
    let message = permanent_error(&with_keys("~NAMESPACE:{lockwright:*")).await;
    assert!(
        message.contains("access") && message.contains(REQUIRED_ACL),
        "{message}"
    );
}

#[test]
fn required_acl_lists_exactly_the_commands_that_scripts_call() {
    let called: BTreeSet<_> = [
        &scripts::LOCK,
        &scripts::INSPECT,
        &scripts::FENCED,
        &scripts::DISCARD,
    ]
    .iter()
    // This also finds `redis.pcall`, and the fast paths' alias.
    .flat_map(|script| script.source.split("call('").skip(1))
    .map(|call| call.split('\'').next().unwrap().to_lowercase())
    .collect();
    let (_, script_rules) = REQUIRED_ACL.split_once("+evalsha ").unwrap();
    let allowed = script_rules
        .split(' ')
        // The client sends SCAN itself.
        .filter(|rule| *rule != "+scan")
        .map(|rule| rule[1..].split('|').next().unwrap().to_owned())
        .collect();
    assert_eq!(called, allowed);
}

#[test]
fn required_acl_is_documented() {
    let page = include_str!("../../../../docs/backends/redis.md");
    for rule in REQUIRED_ACL.replace("NAMESPACE", "lockwright").split(' ') {
        assert!(page.contains(rule), "the manual does not list {rule}");
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn works_without_optional_commands() {
    let server = server_without(&["PING", "INFO", "CLIENT", "SELECT"]);
    assert_lock_lifecycle(&server.url()).await;
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn error_names_the_disabled_command() {
    for command in ["HELLO", "SUBSCRIBE", "PUBSUB", "SCRIPT", "EVALSHA"] {
        let server = server_without(&[command]);
        let Err(ConnectError::Refused(message)) = Client::connect(server.url()).await else {
            panic!("connecting without {command} should be refused")
        };
        assert!(message.contains(command), "{command}: {message}");
    }
}

#[tokio::test]
#[ignore = "needs Redis"]
async fn passwords_never_appear_in_errors_or_logs() {
    let _collecting = logs::collect();
    let server = Server::start_with(&["--requirepass", "sesame"]);
    let old = Server::start_with(&["--requirepass", "sesame", "--rename-command", "HELLO", ""]);
    let url =
        |credentials, server: &Server| format!("redis://{credentials}127.0.0.1:{}", server.port());

    assert_lock_lifecycle(&url(":sesame@", &server)).await;
    for (url, expected) in [
        (url(":sesame2@", &server), ": WRONGPASS"),
        (url("sesame:sesame2@", &server), ": WRONGPASS"),
        (url("", &server), ": NOAUTH"),
        (url(":sesame@", &old), "older than Redis 6.0.6"),
    ] {
        let message = permanent_error(&url).await;
        assert!(message.contains(expected), "{message}");
        assert!(!message.contains("sesame"), "{message}");
    }

    log::info!("canary");
    let lines = logs::lines();
    assert!(
        lines.iter().any(|line| line.contains("canary")),
        "logs are not being collected"
    );
    assert_eq!(lines.iter().find(|line| line.contains("sesame")), None);
}
