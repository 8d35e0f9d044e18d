//! Restores what the client relies on, after its server may have lost its data.
//!
//! The backend grants nothing meanwhile, and admits only renewals, reclaims and fenced values.
//!
//! | What | After the loss |
//! |---|---|
//! | A hold that is in use, including a volume lease | Is reclaimed, with its token |
//! | A grant that no task has begun to use | Is requested again, because it may arrive too late to be reclaimed |
//! | A cached value | Is confirmed by its next lookup, or loaded again. One that has lapsed, or is from before an earlier loss, is dropped: a snapshot can bring back a hold that a writer has revoked or never seen |
//! | A waiter | Repeats its request once the backend reports a reconnect |
//! | A job's record | Is written again, by the rules of [`records`] |

mod records;

use std::convert::identity;
use std::sync::{Arc, Mutex, Weak};

use futures_util::FutureExt;
use futures_util::stream::{self, StreamExt};
use tokio::time::timeout;

pub use records::IfMissing;
use records::{Record, Records};

use super::Session;
use super::release::deferred::defer;
use super::renewal::apply_renewal;
use super::retry::{RETRY_DELAY, retry_transient};
use super::ticket::Ticket;
use crate::protocol::timing::GATE;
use crate::protocol::{Backend, BackendError, DataLoss, LossKind, Reply, Result};
use crate::runtime::sort_by_key;
use crate::sync::MutexExt;
use crate::sync::atomic::{AtomicU64, Ordering::SeqCst};

const MAX_CONCURRENT_REQUESTS: usize = 1000;

/// What the client has told the server, apart from its tickets' requests.
#[derive(Default)]
pub struct Recovery {
    records: Mutex<Records>,
    assignments: Mutex<Vec<Assignment>>,
    losses: AtomicU64,
}

/// A hold whose owner is no longer that of its request.
struct Assignment {
    ticket: Weak<Ticket>,
    owner: Arc<str>,
}

impl Recovery {
    /// Notes a job's record that the server has accepted.
    pub fn on_recorded(&self, name: &str, token: i64, value: &str, if_missing: IfMissing) {
        let record = Record {
            token,
            value: value.into(),
            if_missing,
        };
        self.records.lock_unpoisoned().remember(name, record);
    }

    pub(in crate::engine) fn on_assigned(&self, ticket: &Arc<Ticket>, owner: Arc<str>) {
        let (mut assignments, ticket) =
            (self.assignments.lock_unpoisoned(), Arc::downgrade(ticket));
        assignments.retain(|it| it.ticket.strong_count() > 0 && !it.ticket.ptr_eq(&ticket));
        assignments.push(Assignment { ticket, owner });
    }

    fn assigned_owner(&self, ticket: &Arc<Ticket>) -> Option<Arc<str>> {
        let assignments = self.assignments.lock_unpoisoned();
        let found = assignments.iter().find(|it| it.ticket.as_ptr() == Arc::as_ptr(ticket));
        found.map(|it| it.owner.clone())
    }
}

impl Session {
    /// Returns a test of whether the server of `name` has waited for its holders at any time from now on.
    pub(in crate::engine) fn watch_for_recovery(&self, name: &str) -> impl Fn() -> bool + Send {
        let losses = self.recovery.losses.load(SeqCst);
        let was_recovering = self.backend.is_recovering(name);
        move || was_recovering || self.recovery.losses.load(SeqCst) != losses
    }

    /// Reads a job's record, but not while another client may have yet to restore it.
    pub async fn read_restored_record(&self, name: &str) -> Result<Option<String>> {
        self.with_retry(|backend| async move {
            let has_recovered = self.watch_for_recovery(name);
            let record = backend.read_fenced(name).await?;
            if has_recovered() || backend.is_recovering(name) {
                Err(BackendError::recovering())
            } else if backend.accepts_requests_for(name) {
                Ok(record)
            } else {
                // A new server answers before the client knows whether it has all the data.
                Err(BackendError::transient("reconnecting"))
            }
        })
        .await
    }
}

pub(super) fn start(session: &Arc<Session>, loss: DataLoss) {
    session.recovery.losses.fetch_add(1, SeqCst);
    let is_affected = |name: &str| session.backend.is_recovering(name);
    let mut tickets = session.registry.filter(|it| is_affected(&it.request.lock));
    // An earlier loss may have hidden such an entry from a writer, and a snapshot can undo that loss.
    for exposed in tickets.extract_if(.., |it| it.is_idle_entry() && it.was_ever_forgotten()) {
        defer(session, &exposed);
    }
    // Marked before the holds are chosen, so that a task either uses its grant by then or never does.
    tickets.iter().for_each(|ticket| ticket.on_data_lost());
    for lapsed in tickets.extract_if(.., |it| it.has_lapsed() && !it.has_guard()) {
        defer(session, &lapsed);
    }
    tickets.retain(|it| it.is_in_use() && !it.is_idle_entry());
    // A lost lock costs more than a lost cache. A loan comes first, because it shows the server that its
    // lender shares the lock with that owner.
    sort_by_key(&mut tickets, |it| {
        (
            it.is_for_cache(),
            session.recovery.assigned_owner(it).is_none(),
        )
    });

    let records = session.recovery.records.lock_unpoisoned().names(is_affected);
    session.tasks.spawn(restore(session.clone(), tickets, records, loss));
}

/// Ends or shortens those of these holds that a new primary could lack, before that primary grants
/// anything.
pub(super) fn fall_back(backend: &dyn Backend, tickets: Vec<Arc<Ticket>>) {
    for ticket in tickets {
        match backend.possibly_lost(&ticket.request.lock) {
            // Its next lookup confirms it, as after a disconnect.
            Some(_) if ticket.is_idle_entry() => ticket.on_disconnected(),
            Some(lost) => ticket.fall_back(lost),
            None => {}
        }
    }
}

async fn restore(
    session: Arc<Session>,
    holds: Vec<Arc<Ticket>>,
    records: Vec<Arc<str>>,
    loss: DataLoss,
) {
    let mut requests = Vec::new();
    for ticket in holds {
        requests.push(reclaim(&*session.backend, &session, ticket).boxed());
    }
    for name in records {
        requests.push(restore_record(&session, name, loss.kind).boxed());
    }
    let all = stream::iter(requests)
        .for_each_concurrent(MAX_CONCURRENT_REQUESTS, identity)
        .boxed();
    // By then the server refuses to restore a hold, and its next renewal decides.
    let _ = timeout(GATE, all).await;
    drop(loss);
}

pub(super) async fn reclaim(backend: &dyn Backend, session: &Arc<Session>, ticket: Arc<Ticket>) {
    let _ = until_answered(|| async {
        let Some(mut claim) = ticket.claim() else {
            return Ok(());
        };
        if let Some(owner) = session.recovery.assigned_owner(&ticket) {
            claim.request.owner = Some(owner);
            // With a lower token than its lender's, a loan would pass for that hold's predecessor.
            let holds = session.registry.filter(|it| it.request.lock == ticket.request.lock);
            let tokens = holds.iter().filter_map(|it| Some(it.claim()?.token));
            claim.token = tokens.fold(claim.token, i64::max);
        }
        let (sent_at, was_finishing) = (ticket.now(), ticket.is_finishing());
        let reply = backend.reclaim(&claim).await?;
        if was_finishing && matches!(reply, Reply::Granted(_)) {
            ticket.on_outlasted_work();
        }
        apply_renewal(backend, session, &ticket, reply, sent_at);
        Ok(())
    })
    .await;
}

async fn restore_record(session: &Session, name: Arc<str>, loss: LossKind) {
    let _ = until_answered(|| async {
        let stored = session.backend.read_fenced(&name).await?;
        let record =
            session
                .recovery
                .records
                .lock_unpoisoned()
                .replacement(&name, stored.as_deref(), loss);
        // The server keeps a record with a larger token.
        if let Some(Record { token, value, .. }) = record {
            session.backend.write_record(&name, token, &value).await?;
        }
        Ok(())
    })
    .await;
}

async fn until_answered<F: Future<Output = Result<()>>>(request: impl Fn() -> F) -> Result<()> {
    retry_transient(GATE, |_| Some(RETRY_DELAY), request).await
}
