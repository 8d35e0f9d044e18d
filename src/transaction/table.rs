//! The name of the fence's table, which is the only text of the application's that becomes SQL.

use std::fmt;

use crate::error::{LockError, quote};

/// PostgreSQL truncates a longer identifier, so two names could mean one table.
const MAX_IDENTIFIER_BYTES: usize = 63;

/// A valid name with an optional schema. It displays with each part quoted.
pub struct Table {
    schema: Option<String>,
    name: String,
}

impl Table {
    pub fn parse(text: &str) -> Result<Self, LockError> {
        let parse = || match identifier(text)? {
            (name, "") => Some(Self { schema: None, name }),
            (schema, rest) => match identifier(rest.strip_prefix('.')?)? {
                (name, "") => Some(Self {
                    schema: Some(schema),
                    name,
                }),
                _ => None,
            },
        };
        parse().ok_or_else(|| {
            LockError::Refused(format!(
                "invalid table name {}: expected a SQL identifier of up to {MAX_IDENTIFIER_BYTES} \
                 bytes with an optional schema, such as billing.fence",
                quote(text)
            ))
        })
    }

    pub fn has_schema(&self) -> bool {
        self.schema.is_some()
    }

    /// Returns the name as the catalog stores it, without a schema or quotes.
    pub fn bare_name(&self) -> &str {
        &self.name
    }
}

/// Returns the identifier at the start of `text` as PostgreSQL would read it, and the rest.
fn identifier(text: &str) -> Option<(String, &str)> {
    let (name, rest) = match text.strip_prefix('"') {
        Some(quoted) => quoted.split_once('"').map(|(name, rest)| (name.to_owned(), rest))?,
        None if text.starts_with(|it: char| it.is_alphabetic() || it == '_') => {
            let is_part = |it: char| it.is_alphanumeric() || matches!(it, '_' | '$');
            let (name, rest) = text.split_at(text.find(|it| !is_part(it)).unwrap_or(text.len()));
            (name.to_ascii_lowercase(), rest)
        }
        None => return None,
    };
    let is_valid = (1..=MAX_IDENTIFIER_BYTES).contains(&name.len()) && !name.contains('\0');
    is_valid.then_some((name, rest))
}

impl fmt::Display for Table {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        if let Some(schema) = &self.schema {
            write!(f, r#""{schema}"."#)?;
        }
        write!(f, r#""{}""#, self.name)
    }
}
