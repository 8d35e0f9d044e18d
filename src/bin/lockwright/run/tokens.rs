//! The fencing token of each name, which stays the same in nested runs.
//!
//! The common token of a nested multi-lock can exceed that of the enclosing run, whose environment
//! cannot be updated. A resource that both write to therefore needs a token per name.

use std::collections::BTreeMap;
use std::env;

use tokio::process::Command;

/// A JSON object with the token of each name that this or an enclosing `run` holds exclusively.
const VARIABLE: &str = "LOCKWRIGHT_TOKENS";

/// Linux cannot start a command with a variable of 128 KiB.
const MAX_BYTES: usize = 100_000;

/// Tokens are strings, because many JSON parsers round large integers.
pub struct NameTokens(BTreeMap<String, String>);

impl NameTokens {
    pub fn from_env() -> Self {
        let inherited = env::var(VARIABLE).unwrap_or_default();
        Self(serde_json::from_str(&inherited).unwrap_or_default())
    }

    /// Drops the inherited token of a name that no ancestor holds any longer.
    pub fn remove(&mut self, name: &str) {
        self.0.remove(name);
    }

    pub fn insert_unless_inherited(&mut self, name: &str, token: i64) {
        let inherited = self.0.get(name).and_then(|text| text.parse().ok());
        // A larger one belongs to the same name on another backend.
        let token = token.min(inherited.unwrap_or(token));
        self.0.insert(name.to_owned(), token.to_string());
    }

    pub fn export(&self, command: &mut Command) {
        match serde_json::to_string(&self.0) {
            Ok(json) if json.len() <= MAX_BYTES => command.env(VARIABLE, json),
            _ => command.env_remove(VARIABLE),
        };
    }
}
