//! Access control and security headers.
//!
//! A loopback port is not private: other users of the machine reach it, and so does any website
//! that points its own host name at this machine (DNS rebinding). So every request needs a token.

use axum::extract::{Request, State};
use axum::http::header::{CONTENT_SECURITY_POLICY, HOST, ORIGIN, REFERRER_POLICY};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::Next;
use axum::response::{Html, IntoResponse, Response};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::exit::{self, CliError, Result};

const TOKEN_VARIABLE: &str = "LOCKWRIGHT_DASHBOARD_TOKEN";
const MIN_TOKEN_CHARS: usize = 16;
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-');
const LOGIN_PAGE: &str = include_str!("assets/login.html");
/// The page loads no external resources and cannot be framed.
const POLICY: &str = "default-src 'none'; script-src 'unsafe-inline'; style-src 'unsafe-inline'; \
    img-src data:; connect-src 'self'; frame-ancestors 'none'";

/// The secret that the query string of each request must carry.
#[derive(Clone)]
pub struct Token {
    secret: String,
    /// Whether the environment set it, so that it stays valid after a restart.
    pub is_fixed: bool,
}

impl Token {
    /// Returns the token that the environment sets, or else a random one.
    pub fn from_env() -> Result<Self> {
        let variable = std::env::var_os(TOKEN_VARIABLE).unwrap_or_default();
        let (secret, is_fixed) = match trim(&variable.to_string_lossy()) {
            "" => (uuid::Uuid::new_v4().to_string(), false),
            short if short.chars().count() < MIN_TOKEN_CHARS => {
                let message = format!(
                    "{TOKEN_VARIABLE} must have at least {MIN_TOKEN_CHARS} characters (generate \
                     one with `openssl rand -hex 16`)"
                );
                return Err(CliError::new(exit::ERROR, message));
            }
            fixed => (fixed.to_owned(), true),
        };
        Ok(Self { secret, is_fixed })
    }

    pub fn query(&self) -> String {
        format!("token={}", utf8_percent_encode(&self.secret, ESCAPED))
    }

    /// A form sends a space as `+`, whereas a script leaves the `+` of a base64 token as it is.
    fn matches(&self, encoded: &str) -> bool {
        [encoded, &encoded.replace('+', " ")].iter().any(|text| {
            let offered = percent_decode_str(text).decode_utf8_lossy();
            equals_in_constant_time(trim(&offered), &self.secret)
        })
    }
}

pub async fn authorize(State(token): State<Token>, request: Request, next: Next) -> Response {
    let options = request.uri().query().unwrap_or_default().split('&');
    let offered = Vec::from_iter(options.filter_map(|option| option.strip_prefix("token=")));
    let response = if offered.iter().any(|it| token.matches(it)) {
        next.run(request).await
    } else {
        let notice = match offered[..] {
            [] => "",
            _ => "That token is wrong, or the dashboard has restarted with a new one.",
        };
        let page = LOGIN_PAGE.replace("<!-- notice -->", notice);
        (StatusCode::UNAUTHORIZED, Html(page)).into_response()
    };
    let headers = [
        (CONTENT_SECURITY_POLICY, POLICY),
        (REFERRER_POLICY, "no-referrer"),
    ];
    (headers, response).into_response()
}

/// Returns whether a browser sent the request for another site. Scripts send neither header.
pub fn is_cross_origin(headers: &HeaderMap) -> bool {
    // Pages cannot set this header, and it stays correct behind a proxy that rewrites `Host`.
    if let Some(site) = headers.get("sec-fetch-site") {
        return site != "same-origin";
    }
    let Some(origin) = headers.get(ORIGIN) else {
        return false;
    };
    match (
        origin.to_str().unwrap_or_default().split_once("://"),
        headers.get(HOST),
    ) {
        (Some((_, authority)), Some(host)) => host != authority,
        _ => true,
    }
}

/// Removes what a secret file, an environment file or the clipboard adds.
fn trim(token: &str) -> &str {
    token.trim_matches(|it: char| it.is_whitespace() || matches!(it, '"' | '\''))
}

fn equals_in_constant_time(left: &str, right: &str) -> bool {
    let difference = left.bytes().zip(right.bytes()).fold(0, |bits, (a, b)| bits | (a ^ b));
    left.len() == right.len() && difference == 0
}
