//! Tells the operator when the Sentinels disagree, or too few of them are reachable.
//!
//! The client cannot tell a stray from a Sentinel that was given a new primary by hand, so it may
//! be ignoring the one that is right. Only a person can resolve that.
//!
//! A failover or a restart causes the same conditions for a moment. So each is logged only after
//! [`STABLE_AFTER`] polls, and then once, with a message at its end.

use tracing::{info, warn};

use super::reports::{Dissent, Reports, STABLE_AFTER};
use crate::backend::redis::config::SentinelConfig;
use crate::protocol::BackendError;
use crate::url::Address;

pub struct AgreementLog {
    sentinels: Vec<LoggedSentinel>,
    /// Up to [`STABLE_AFTER`], at which the warning is logged.
    polls_without_majority: u8,
}

struct LoggedSentinel {
    address: Address,
    /// The server that the Sentinel named in a warning that still applies.
    warned_of: Option<Address>,
}

impl AgreementLog {
    pub fn new(config: &SentinelConfig) -> Self {
        let sentinels = config.sentinels.iter().map(|it| LoggedSentinel {
            address: it.address.clone(),
            warned_of: None,
        });
        Self {
            sentinels: sentinels.collect(),
            polls_without_majority: 0,
        }
    }

    /// Call this after each reply or failure of a Sentinel.
    pub fn check_sentinel(&mut self, index: usize, reports: &Reports) {
        let LoggedSentinel { address, warned_of } = &mut self.sentinels[index];
        let sentinel = &*address;
        if let Some(dissent) = reports.dissent(index) {
            let Dissent {
                named,
                primary,
                is_stable,
            } = dissent;
            if is_stable && warned_of.as_ref() != Some(named) {
                *warned_of = Some(named.clone());
                warn!(
                    %sentinel, %named, %primary,
                    "a Sentinel names another primary, and is ignored until a majority agrees with it"
                );
            }
        } else if let Some(named) = reports.named_by(index) {
            // Without a majority, the client may merely be trying the same server in its turn.
            if warned_of.take_if(|it| it != named || reports.has_majority()).is_some() {
                info!(%sentinel, "the Sentinel and the client agree on the primary again");
            }
        }
        if reports.reaches_majority() {
            if self.polls_without_majority == STABLE_AFTER {
                info!("a majority of the Sentinels is reachable again");
            }
            self.polls_without_majority = 0;
        }
    }

    /// Call this once per poll interval. Failures cannot stand for time, because they are retried
    /// quickly while no Sentinel works.
    pub fn check_majority(&mut self, reports: &Reports) {
        if reports.reaches_majority() || self.polls_without_majority == STABLE_AFTER {
            return;
        }
        self.polls_without_majority += 1;
        if self.polls_without_majority == STABLE_AFTER {
            warn!(
                reachable = reports.reachable(),
                listed = self.sentinels.len(),
                failure = reports.failure().map(tracing::field::display),
                "no majority of the Sentinels is reachable, so the client can miss a change of the primary"
            );
        }
    }
}

/// Adds to a failure to connect why the client may have the wrong server, or none.
pub fn explain(error: BackendError, reports: &Reports, config: &SentinelConfig) -> BackendError {
    let dissent = config.sentinels.iter().enumerate().find_map(|(index, sentinel)| {
        let dissent =
            reports.dissent(index).filter(|it| it.is_stable || !reports.has_majority())?;
        let Dissent { named, primary, .. } = dissent;
        Some(format!(
            "Sentinel {} names {named} as the primary instead of {primary}",
            sentinel.address
        ))
    });
    let (reachable, listed) = (reports.reachable(), config.sentinels.len());
    // If none is reachable, the error is already that of a Sentinel.
    let minority = (reachable > 0 && !reports.reaches_majority())
        .then(|| format!("the client reaches only {reachable} of {listed} Sentinels"));
    let cause = match (dissent, minority) {
        (None, None) => return error,
        (None, Some(minority)) => minority,
        (Some(dissent), None) => {
            format!("{dissent}, but no majority agrees (give every Sentinel the same primary)")
        }
        (Some(dissent), Some(minority)) => format!(
            "{dissent}, but {minority} and cannot confirm that \
             (make a majority reachable or, if that Sentinel is right, restart the client)"
        ),
    };
    error.map_message(|message| format!("{message}; {cause}"))
}
