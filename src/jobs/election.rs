//! Leader election, built from a fair lock and a fenced value.
//!
//! The holder of the lock announces `<ticket> <token> <value>` in the fenced value `<name>:leader`.
//! An announcement counts only while its ticket holds the lock, so it needs no cleanup.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tokio::time::sleep;

use crate::engine::LockEntry;
use crate::error::LockError;
use crate::locks::Fenced;
use crate::locks::Guard;
use crate::locks::Lock;
use crate::protocol::{Kind, Request};
use crate::runtime::with_timers;

const WATCH_INTERVAL: Duration = Duration::from_millis(500);

/// An election in which one candidate at a time is the leader, and any client can see which.
///
/// It uses the lock `<name>` and the [fenced value](crate::Fenced) `<name>:leader`. Every method
/// fails with [`LockError::Refused`] on a backend without fenced values.
///
/// # Examples
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// # let client = lockwright::Client::connect("memory://").await?;
/// # async fn schedule_jobs() {}
/// let election = client.election("scheduler");
/// let leadership = election.campaign("10.0.0.7:8080").await?;
///
/// // In any process:
/// let leader = election.leader().await?;
/// assert_eq!(leader.as_ref().map(|leader| &*leader.value), Some("10.0.0.7:8080"));
///
/// leadership.with(|_| schedule_jobs()).await?; // resigns afterwards
/// assert_eq!(election.changed(leader.as_ref()).await?, None);
/// # Ok(())
/// # }
/// ```
///
/// This candidate campaigns again after it is deposed, and after an outage. A panic in `lead` resigns
/// and ends the loop, so run `campaign` in a task, and start it again after a panic.
///
/// ```
/// use lockwright::{Client, LockError, WithError};
/// use std::time::Duration;
///
/// async fn campaign(client: &Client, lead: impl AsyncFn(i64)) -> Result<(), LockError> {
///     // On etcd and ZooKeeper, set the client's lease instead.
///     let election = client.election("scheduler").lease(Duration::from_secs(5));
///     loop {
///         let term = async {
///             let leadership = election.campaign("10.0.0.7:8080").await?;
///             leadership.with(|held| lead(held.token())).await
///         };
///         match term.await {
///             Ok(()) => return Ok(()),
///             Err(WithError::Lost { reason, .. }) => eprintln!("deposed: {reason}"),
///             Err(error) if error.is_retryable() => tokio::time::sleep(Duration::from_secs(1)).await,
///             Err(error) => return Err(error.into()),
///         }
///     }
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    name: Arc<str>,
    lock: Lock,
    announcement: Fenced,
}

/// The winner of an [`Election`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
#[non_exhaustive]
pub struct Leader {
    /// The value that the leader campaigned with.
    pub value: String,
    /// The leader's fencing token, which increases with every term.
    pub token: i64,
}

struct Announcement {
    ticket: String,
    leader: Leader,
}

impl Election {
    pub(crate) fn new(entry: Arc<LockEntry>) -> Self {
        Self {
            name: entry.name.clone(),
            announcement: Fenced::new(entry.session().clone(), format!("{}:leader", entry.name)),
            lock: Lock::new(Kind::Fair, [entry]).dedicated(),
        }
    }

    /// Waits to become the leader, then announces `value`. Candidates win in FIFO order.
    ///
    /// Leadership lasts until the guard is released or lost. A candidate that loses the lock
    /// before it has announced itself stands again.
    ///
    /// # Errors
    ///
    /// As for [`Lock::lock`], and [`LockError::Lost`] if the announcement has a larger token than
    /// the lock.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future withdraws the candidate.
    pub async fn campaign(&self, value: &str) -> Result<Guard, LockError> {
        if self.lock.is_reentry() {
            return Err(LockError::Refused(format!(
                "cannot campaign in {:?} while leading it (resign first)",
                self.name
            )));
        }
        loop {
            // Fails before queueing if the value is unsupported or belongs to something else.
            self.read_announcement().await?;
            let guard = self.lock.lock().await?;
            // A candidate that is deposed before it has announced itself stands again.
            match self.announce(&guard, value).await {
                // Its token is stale although it holds the lock, so another term would fail too.
                Err(LockError::Lost) if guard.is_held() && self.is_holder(&guard).await? => {
                    return Err(LockError::Lost);
                }
                Ok(()) if guard.is_held() => return Ok(guard),
                Ok(()) | Err(LockError::Lost) => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Announces a resumed guard, if the lock that was detached as `kept_ticket` was the leader's.
    pub(crate) async fn continue_term(
        &self,
        kept_ticket: &str,
        guard: &Guard,
    ) -> Result<(), LockError> {
        match self.read_announcement().await {
            Ok(Some(Announcement { ticket, leader }))
                if *Request::for_ticket(&self.name, &ticket).kept_ticket() == *kept_ticket =>
            {
                self.announce(guard, &leader.value).await
            }
            // A fair lock that is not an election.
            Ok(_) | Err(LockError::Refused(_)) => Ok(()),
            Err(error) => Err(error),
        }
    }

    async fn announce(&self, guard: &Guard, value: &str) -> Result<(), LockError> {
        let (ticket, token) = (guard.parts[0].view().pin_ticket(), guard.token());
        let announcement = format!("{} {token} {value}", ticket.request.ticket);
        self.announcement.set(token, &announcement).await
    }

    async fn is_holder(&self, guard: &Guard) -> Result<bool, LockError> {
        let ticket = guard.parts[0].view().pin_ticket();
        self.is_held_by(&ticket.request.ticket).await
    }

    async fn is_held_by(&self, ticket: &str) -> Result<bool, LockError> {
        let holders = self.lock.session().with_retry(|backend| backend.holders(&self.name)).await?;
        Ok(holders.iter().any(|holder| holder.ticket == ticket))
    }

    /// Returns the current leader. A crashed leader is reported until its lease expires.
    ///
    /// # Errors
    ///
    /// Fails if the client is closed, or the backend is unavailable or rejects the request.
    pub async fn leader(&self) -> Result<Option<Leader>, LockError> {
        let Some(Announcement { ticket, leader }) = self.read_announcement().await? else {
            return Ok(None);
        };
        Ok(self.is_held_by(&ticket).await?.then_some(leader))
    }

    /// Waits until the leader differs from `seen`, and returns the new one, or `None` between terms.
    ///
    /// This polls, so it can skip a term of under a second.
    ///
    /// # Errors
    ///
    /// As for [`leader`](Self::leader).
    #[doc(alias = "watch", alias = "observe")]
    pub async fn changed(&self, seen: Option<&Leader>) -> Result<Option<Leader>, LockError> {
        loop {
            let leader = self.leader().await?;
            if leader.as_ref() != seen {
                return Ok(leader);
            }
            with_timers(pin!(async { sleep(WATCH_INTERVAL).await })).await;
        }
    }

    /// Sets the leader's lease, which bounds how long a crashed leader goes unreplaced. See
    /// [`Lock::lease`].
    #[must_use]
    pub fn lease(mut self, length: Duration) -> Self {
        self.lock = self.lock.lease(length);
        self
    }

    async fn read_announcement(&self) -> Result<Option<Announcement>, LockError> {
        self.lock.validate()?;
        let Some(text) = self.announcement.peek().await? else {
            return Ok(None);
        };
        Announcement::parse(&text).map(Some).ok_or_else(|| {
            LockError::Refused(format!(
                "the fenced value {:?} was not written by an election (choose another name)",
                format!("{}:leader", self.name)
            ))
        })
    }
}

impl Announcement {
    fn parse(text: &str) -> Option<Self> {
        let (ticket, rest) = text.split_once(' ').filter(|(ticket, _)| ticket.contains(':'))?;
        let (token, value) = rest.split_once(' ')?;
        Some(Self {
            ticket: ticket.to_owned(),
            leader: Leader {
                value: value.to_owned(),
                token: token.parse().ok()?,
            },
        })
    }
}
