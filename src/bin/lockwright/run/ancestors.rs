//! Chooses the owner for each name, so that a nested `run` re-enters only what an ancestor holds.
//!
//! Processes with the same owner do not exclude each other. Each `run` therefore acquires new names
//! under a new owner, and passes the list of owners to its command.

use std::env;

use lockwright::{Client, Owner, cli_support};
use tokio::process::Command;

use crate::exit::Result;
use crate::lineage;

const OWNER_VARIABLE: &str = "LOCKWRIGHT_OWNER";
/// A JSON array with the owners of all enclosing `run` processes.
const ANCESTORS_VARIABLE: &str = "LOCKWRIGHT_ANCESTORS";

/// Names that are acquired under one owner.
pub struct NameGroup {
    pub owner: Owner,
    pub names: Vec<String>,
}

pub struct Ancestors {
    owners: Vec<Owner>,
    /// The owner for names that no ancestor holds.
    own: Owner,
    /// The caller has chosen `own`, and may have given it to other processes too.
    is_own_chosen: bool,
}

impl Ancestors {
    pub fn from_env() -> Self {
        let list = env::var(ANCESTORS_VARIABLE).unwrap_or_default();
        let owners: Vec<Owner> = serde_json::from_str(&list).unwrap_or_default();
        // An owner that no enclosing `run` has set is the caller's explicit choice. An empty ID
        // creates a new owner.
        let id = env::var(OWNER_VARIABLE).unwrap_or_default();
        let given = Owner::from(id.as_str());
        let is_own_chosen = !id.is_empty() && !owners.contains(&given);
        let own = if owners.contains(&given) {
            lineage::new_owner_below(&owners)
        } else {
            given
        };
        Self {
            owners,
            own,
            is_own_chosen,
        }
    }

    /// Groups the names by owner. The names that no ancestor holds come last.
    pub async fn group(&self, client: &Client, names: &[String]) -> Result<Vec<NameGroup>> {
        let mut groups: Vec<NameGroup> = Vec::new();
        for name in names {
            let owner = self.owner_for(client, name).await?;
            match groups.iter_mut().find(|group| group.owner == owner) {
                Some(group) => group.names.push(name.clone()),
                None => groups.push(NameGroup {
                    owner,
                    names: vec![name.clone()],
                }),
            }
        }
        groups.sort_by_key(|group| group.owner == self.own);
        Ok(groups)
    }

    /// Returns whether processes other than this one's descendants may have `owner`.
    pub fn is_shared(&self, owner: &Owner) -> bool {
        self.is_own_chosen || *owner != self.own
    }

    pub fn contains(&self, owner: &Owner) -> bool {
        self.owners.contains(owner)
    }

    /// Queries the backend, because an ancestor may have exited or may use another URL.
    async fn owner_for(&self, client: &Client, name: &str) -> Result<Owner> {
        if self.owners.is_empty() {
            return Ok(self.own.clone());
        }
        Ok(cli_support::possible_owners(client, name)
            .await?
            .into_iter()
            .find(|owner| self.owners.contains(owner))
            .unwrap_or_else(|| self.own.clone()))
    }

    /// Makes this process, which holds its locks as `owner`, an ancestor of `command`.
    pub fn export(&self, owner: &Owner, command: &mut Command) {
        let owners = self.owners.iter().chain([owner]).map(Owner::to_string);
        command.env(OWNER_VARIABLE, owner.to_string()).env(
            ANCESTORS_VARIABLE,
            serde_json::Value::from_iter(owners).to_string(),
        );
    }
}
