//! The memory backend's rules against PostgreSQL and MySQL: the same replies, holders, owners, leases
//! and queues for random operations, with tokens that rise alike.
//!
//! "Differences from Redis" in `sql/README.md` lists what may differ. The test stays clear of
//! that by acting as live clients do: waiters recheck, confirm a handoff, and leave after a refusal.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use tokio::runtime::{Builder, Runtime};
use tokio::time::advance;

use super::database::{Database, Patch};
use super::{MemoryBackend, encode_reply, pick, seed};
use crate::protocol::Operation::{
    self, Acquire, Assign, Detach, Keep, PrepareDetach, PrepareResize, ReadSize, Reenter, Release,
    Renew, Resize, Revoke, Transfer, TryAcquire,
};
use crate::protocol::{ALL_PERMITS, BackendHandle, Kind, Reply, Request, TicketId, TicketInfo};

const LOCKS: usize = 12;
const STEPS_PER_LOCK: usize = 200;
const MAX_TICKETS: usize = 7;
const CLIENTS: [&str; 2] = ["a-000000000000000a", "b-000000000000000b"];

const TICK: Duration = Duration::from_secs(1);
/// No waiter is presumed dead within a run. A hold expires only if a later request shortens its lease.
const LONG_LEASE: Duration = Duration::from_secs(3600);

#[test]
#[ignore = "needs PostgreSQL"]
fn postgres_has_the_same_rules() {
    let extra_permit = Patch {
        file: "lock/grant.v2.sql",
        original: "<= lockwright.size_v2(request)",
        replacement: "<= lockwright.size_v2(request) + 1",
    };
    assert_same_rules(Database::postgres(), &extra_permit);
}

#[test]
#[ignore = "needs MariaDB"]
fn mysql_has_the_same_rules() {
    let no_fairness = Patch {
        file: "mysql/procedures/acquire.v1.sql",
        original: "v_fits AND v_waiters = 0",
        replacement: "v_fits",
    };
    assert_same_rules(Database::mysql(), &no_fairness);
}

/// Also requires the comparison to fail once `fault` is planted.
fn assert_same_rules(database: impl Future<Output = Database>, fault: &Patch) {
    let runtime = Runtime::new().unwrap();
    let mut database = runtime.block_on(database);
    let paused = Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let clients = CLIENTS.map(|id| runtime.block_on(database.connect(id)));
    let (seed, mut reply_kinds) = (seed(), BTreeSet::new());
    let mut compare = |database: &mut Database, number: usize| {
        let mut history = History {
            runtime: &runtime,
            paused: &paused,
            database,
            clients: &clients,
            memory: MemoryBackend::attach(Arc::default()),
            number,
            lock: format!("lock{number}").into(),
            tickets: Vec::new(),
            granted: HashSet::new(),
            highest: Tokens::default(),
            reply_kinds: &mut reply_kinds,
        };
        fastrand::seed(seed * 1000 + number as u64);
        history.run()
    };
    (0..LOCKS).try_for_each(|number| compare(&mut database, number)).unwrap();
    // Another seed may miss the fault, or a kind of reply, by chance.
    if seed != 0 {
        return;
    }
    runtime.block_on(database.apply(fault));
    let found = (LOCKS..2 * LOCKS).try_for_each(|number| compare(&mut database, number));
    let found = format!("{:#}", found.expect_err("the planted fault is not found"));
    assert!(found.contains("instead of"), "{found}");
    assert_eq!(reply_kinds.len(), 8, "{reply_kinds:?}");
}

#[derive(Default)]
struct Tokens {
    memory: i64,
    sql: i64,
}

/// The operations on one lock. Odd-numbered locks are semaphores.
struct History<'a> {
    runtime: &'a Runtime,
    /// Has the memory backend's clock.
    paused: &'a Runtime,
    database: &'a mut Database,
    clients: &'a [BackendHandle; 2],
    memory: BackendHandle,
    number: usize,
    lock: Arc<str>,
    /// Those that have not been released.
    tickets: Vec<Request>,
    granted: HashSet<Arc<str>>,
    highest: Tokens,
    reply_kinds: &'a mut BTreeSet<String>,
}

impl History<'_> {
    fn run(&mut self) -> Result<()> {
        for step in 0..STEPS_PER_LOCK {
            let (waiters, new) = (self.waiters(), self.new_request(step));
            let is_tick = fastrand::u8(..12) == 0;
            if is_tick {
                self.paused.block_on(advance(TICK));
                self.runtime.block_on(self.database.advance(TICK));
                // Any revocation removes what has expired.
                self.call(Revoke, &new)?;
            } else if new.limit < ALL_PERMITS && self.number % 4 == 3 && fastrand::u8(..8) == 0 {
                self.resize(new)?;
            } else if fastrand::usize(..MAX_TICKETS) >= self.tickets.len() {
                self.start(new)?;
            } else {
                self.continue_with(pick(&self.tickets), new)?;
            }
            self.compare_state()?;
            if is_tick || !self.waiters().starts_with(&waiters) {
                self.recheck(&waiters)?;
            }
        }
        self.tickets.clone().iter().try_for_each(|it| self.end(Release, it))
    }

    fn new_request(&self, step: usize) -> Request {
        let owner = pick(&[None, None, Some("ann"), Some("bob 2")]).map(Arc::from);
        let limit = match owner {
            _ if self.number.is_multiple_of(2) => ALL_PERMITS,
            // An owner never re-enters with a different limit.
            Some(_) => 3,
            None => pick(&[3, 3, 3, 4, ALL_PERMITS]),
        };
        let ticket = format!(
            "{}:{}",
            pick(&CLIENTS),
            self.number * STEPS_PER_LOCK + step + 1
        );
        let (kind, permits) = (Kind::Semaphore { limit }, pick(&[1, 1, 2, limit]));
        Request {
            owner: owner.filter(|owner| !self.is_queued_owner(owner)),
            ..Request::new(self.lock.clone(), ticket.into(), kind, permits, LONG_LEASE)
        }
    }

    fn start(&mut self, request: Request) -> Result<()> {
        self.tickets.push(request.clone());
        self.acquire(
            pick(&[Acquire, Acquire, Acquire, TryAcquire, Reenter]),
            &request,
        )
    }

    fn continue_with(&mut self, mut request: Request, new: Request) -> Result<()> {
        // Never a whole number of ticks, because MySQL can add a microsecond to change the row.
        let lease = pick(&[TICK / 2, TICK * 3 / 2, TICK * 7 / 2, LONG_LEASE]);
        let operation = pick(&[
            Acquire, Renew, Assign, Keep, Detach, Transfer, Release, Release, Revoke,
        ]);
        let is_live = self.listing().any(|it| *it.ticket == *request.ticket);
        match operation {
            // A repeated request, or a recheck.
            Acquire if is_live => return self.acquire(Acquire, &request),
            Revoke if is_live => return self.end(Revoke, &request),
            Acquire | Revoke | Release => return self.end(Release, &request),
            Assign if self.number.is_multiple_of(2) => request.owner = new.owner,
            Transfer => {
                let source = if is_live {
                    request.ticket
                } else {
                    request.kept_ticket()
                };
                (request.ticket, request.owner) = (new.ticket, Some(source));
                request.permits = pick(&[1, request.permits]);
            }
            Detach => {
                if let Reply::Number(since) = self.call_sql(PrepareDetach, &request)? {
                    request.since = Some(since);
                }
            }
            _ => {}
        }
        let reply = self.call(
            operation,
            &Request {
                lease,
                ..request.clone()
            },
        )?;
        if let (Assign | Transfer, Reply::Granted(_)) = (operation, reply) {
            request.owner.take_if(|_| operation == Transfer);
            self.tickets.retain(|it| it.ticket != request.ticket);
            self.granted.insert(request.ticket.clone());
            self.tickets.push(request);
        }
        Ok(())
    }

    fn resize(&mut self, mut request: Request) -> Result<()> {
        if let Reply::Number(number) = self.call_sql(PrepareResize, &request)? {
            request.ticket = format!("{}:{number}", CLIENTS[0]).into();
        }
        (request.permits, request.owner) = (pick(&[0, 1, 2, request.limit, 5]), None);
        // A pause differs on a name that is held under another limit.
        let locks = self.paused.block_on(self.memory.backend.inspect(&self.lock))?;
        if locks
            .iter()
            .any(|lock| lock.permits != request.limit && !lock.holders.is_empty())
        {
            request.permits = request.permits.max(1);
        }
        self.call(Resize, &request)?;
        self.call(ReadSize, &request).map(drop)
    }

    fn recheck(&mut self, waiters: &[Arc<str>]) -> Result<()> {
        for ticket in waiters {
            let Some(request) = self.tickets.iter().find(|it| it.ticket == *ticket).cloned() else {
                continue;
            };
            let is_live = self.listing().any(|it| *it.ticket == **ticket);
            match is_live {
                true => self.acquire(Acquire, &request)?,
                false => self.leave(Release, &request)?,
            }
        }
        self.compare_state()
    }

    fn acquire(&mut self, operation: Operation, request: &Request) -> Result<()> {
        match self.call(operation, request)? {
            Reply::Granted(_) | Reply::Queued { .. } => Ok(()),
            _ => self.leave(Release, request),
        }
    }

    fn end(&mut self, operation: Operation, request: &Request) -> Result<()> {
        if self.waiters().contains(&request.ticket) {
            return self.leave(operation, request);
        }
        self.tickets.retain(|it| it.ticket != request.ticket);
        self.call(operation, request).map(drop)
    }

    /// Ends a ticket that holds nothing, for which the reply may differ.
    fn leave(&mut self, operation: Operation, request: &Request) -> Result<()> {
        println!("{operation:?} {}", request.ticket);
        self.tickets.retain(|it| it.ticket != request.ticket);
        self.paused.block_on(self.memory.backend.call(operation, request))?;
        self.call_sql(operation, request).map(drop)
    }

    fn call(&mut self, operation: Operation, request: &Request) -> Result<Reply> {
        let expected = self.paused.block_on(self.memory.backend.call(operation, request))?;
        let (mut actual, text) = (self.call_sql(operation, request)?, encode_reply(expected));
        let Request {
            ticket,
            permits,
            limit,
            owner,
            lease,
            ..
        } = request;
        println!("{operation:?} {ticket} {permits} {limit} {lease:?} {owner:?}: {text}");
        if let (Reply::Granted(memory), Reply::Granted(sql)) = (expected, &mut actual) {
            if matches!(operation, Acquire | TryAcquire | Reenter)
                && self.granted.insert(ticket.clone())
            {
                let Tokens {
                    memory: highest,
                    sql: highest_sql,
                } = &mut self.highest;
                ensure!(
                    memory.token <= *highest || sql.token > *highest_sql,
                    "the token has not risen"
                );
                (*highest, *highest_sql) =
                    (memory.token.max(*highest), sql.token.max(*highest_sql));
            }
            sql.token = memory.token;
        }
        ensure!(actual == expected, "{actual:?} instead of {expected:?}");
        self.reply_kinds.extend(text.split(' ').next().map(str::to_owned));
        Ok(expected)
    }

    fn call_sql(&self, operation: Operation, request: &Request) -> Result<Reply> {
        let client = usize::from(TicketId::parse(&request.ticket).client.as_str() == CLIENTS[1]);
        let reply = self.runtime.block_on(self.clients[client].backend.call(operation, request));
        reply.with_context(|| format!("{operation:?} {request:?}"))
    }

    fn compare_state(&mut self) -> Result<()> {
        let hold = |it: TicketInfo| {
            let owner = it.owner.as_ref().map_or(it.ticket.as_str().into(), |it| it.encoded());
            Some(format!("{} {owner} {}", it.ticket, it.left?.as_millis()))
        };
        let mut expected = Vec::from_iter(self.listing().filter_map(hold));
        expected.sort();
        expected.extend(self.waiters().iter().map(ToString::to_string));
        let actual = self.runtime.block_on(self.database.rows(&self.lock));
        ensure!(actual == expected, "{actual:#?} instead of {expected:#?}");
        Ok(())
    }

    /// Returns the memory backend's holders, and then its waiters.
    fn listing(&self) -> impl Iterator<Item = TicketInfo> + use<> {
        let locks = self.paused.block_on(self.memory.backend.inspect(&self.lock)).unwrap();
        locks.into_iter().flat_map(|lock| lock.holders.into_iter().chain(lock.waiters))
    }

    fn waiters(&self) -> Vec<Arc<str>> {
        self.listing()
            .filter(|it| it.left.is_none())
            .map(|it| it.ticket.into())
            .collect()
    }

    fn is_queued_owner(&self, owner: &Arc<str>) -> bool {
        let mut own = self.tickets.iter().filter(|it| it.owner.as_ref() == Some(owner));
        own.any(|it| self.waiters().contains(&it.ticket))
    }
}
