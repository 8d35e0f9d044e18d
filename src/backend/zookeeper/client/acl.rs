//! Access control lists, and the URL option `acl`.

use super::error::Result;
use super::wire::{Decoder, Encoder};
use crate::backend::ephemeral::transport::Credentials;
use crate::error::ConnectError;
use crate::url::Url;

/// Read, write, create, delete and admin, from the lowest bit up.
const PERMISSION_LETTERS: &str = "rwcda";
const READ: i32 = 1;
const ALL: i32 = 0b11111;

#[derive(Clone, PartialEq, Eq)]
pub struct Acl(Vec<Entry>);

#[derive(Clone, PartialEq, Eq)]
struct Entry {
    permissions: i32,
    scheme: String,
    id: String,
}

impl Acl {
    pub fn open() -> Self {
        Self(vec![Entry {
            permissions: ALL,
            scheme: "world".to_owned(),
            id: "anyone".to_owned(),
        }])
    }

    /// Consumes one `acl` option per entry. Commas cannot separate them: X.509 names contain some.
    pub fn from_url(
        url: &mut Url,
        credentials: Option<&Credentials>,
    ) -> std::result::Result<Self, ConnectError> {
        let mut entries = Vec::new();
        while let Some(text) = url.take_option("acl") {
            entries.push(Entry::parse(&text).ok_or_else(|| {
                ConnectError::invalid(
                    "invalid URL option `acl`: expected open, creator or an entry such as world:anyone:r",
                )
            })?);
        }
        if entries.is_empty() && credentials.is_some() {
            return Err(ConnectError::invalid(
                "credentials alone protect no znode (add the URL option acl=creator, or acl=open to \
                 let every client read and delete the locks)",
            ));
        }
        Ok(if entries.is_empty() {
            Self::open()
        } else {
            Self(entries)
        })
    }

    pub fn is_world_writable(&self) -> bool {
        self.0
            .iter()
            .any(|entry| entry.scheme == "world" && entry.permissions & !READ != 0)
    }

    pub(super) fn encode(&self, body: Encoder) -> Encoder {
        self.0.iter().fold(body.int(self.0.len() as i32), |body, entry| {
            body.int(entry.permissions).buffer(&entry.scheme).buffer(&entry.id)
        })
    }

    pub(super) fn decode(reply: &mut Decoder) -> Result<Self> {
        let entries = reply.list(|reply| {
            Ok(Entry {
                permissions: reply.int()?,
                scheme: reply.string()?,
                id: reply.string()?,
            })
        });
        entries.map(Self)
    }
}

impl Entry {
    /// Parses an alias, or `<scheme>:<id>:<permissions>` as in `zkCli.sh`.
    fn parse(text: &str) -> Option<Self> {
        let text = match text {
            "open" => "world:anyone:cdrwa",
            "creator" => "auth::cdrwa",
            entry => entry,
        };
        let (scheme, rest) = text.split_once(':')?;
        let (id, letters) = rest.rsplit_once(':')?;
        let permissions = letters.chars().try_fold(0, |bits, letter| {
            Some(bits | (1 << PERMISSION_LETTERS.find(letter)?))
        })?;
        (permissions != 0).then(|| Self {
            permissions,
            scheme: scheme.to_owned(),
            id: id.to_owned(),
        })
    }
}
