//! The URL option `token_scale`, which continues the tokens of the Redisson format.
//!
//! Both formats derive tokens from the server's clock, but the Redisson backend multiplies them by
//! 64. The product is too large for Lua's numbers, so the client scales and the server never does.

use crate::error::ConnectError;
use crate::protocol::{TOKENS_PER_GRANT, TokenHint};
use crate::url::Url;

#[derive(Clone, Copy)]
pub struct TokenScale(i64);

impl TokenScale {
    pub const NATIVE: Self = Self(1);
    const REDISSON: Self = Self(TOKENS_PER_GRANT);

    pub fn from_url(url: &mut Url) -> Result<Self, ConnectError> {
        match url.take_option("token_scale").as_deref() {
            None | Some("1") => Ok(Self::NATIVE),
            Some("64") => Ok(Self::REDISSON),
            Some(_) => Err(ConnectError::invalid(
                "invalid URL option `token_scale`: expected 1 or 64",
            )),
        }
    }

    /// Converts a stored token to the one that the application sees.
    pub fn apply(self, stored: i64) -> i64 {
        stored.saturating_mul(self.0)
    }

    /// The inverse of [`apply`](Self::apply), also for the tokens that a hold issues locally.
    pub fn stored(self, token: i64) -> i64 {
        token / self.0
    }

    /// Converts a hint to the stored scale. It rounds up, so that a floor remains a floor.
    pub fn to_stored(self, hint: TokenHint) -> TokenHint {
        let divide = |token| (token + self.0 - 1) / self.0;
        match hint {
            TokenHint::AtLeast(token) => TokenHint::AtLeast(divide(token)),
            TokenHint::Match(token) => TokenHint::Match(divide(token)),
        }
    }
}
