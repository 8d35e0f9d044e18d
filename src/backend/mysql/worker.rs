//! The loop that shares one session between requests, polls, heartbeats and sweeps.

use std::convert::Infallible;
use std::time::Duration;

use mysql_async::Row;
use tokio::sync::mpsc::UnboundedSender;
use tokio::task::yield_now;
use tokio::time::{Instant, timeout_at};

use super::batch::{self, Command};
use super::config::Config;
use super::connection::Connection;
use super::expiry::Reaper;
use super::inspect;
use super::jobs::{Call, Inspection, JobQueue, Responder, WorkItem};
use super::poll::Poller;
use super::precondition;
use super::sweep::Sweeper;
use super::tickets::Tickets;
use crate::protocol::timing::MYSQL_HEARTBEATS_PER_TIMEOUT;
use crate::protocol::{BackendError, Event, Operation, Reply, Request, Result, codec};

/// Between a heartbeat and the confirmation of a handoff are up to three round trips. With a
/// shorter timeout, a client on a slow link would lose every handoff.
const MIN_ROUND_TRIPS_PER_TIMEOUT: u32 = 4;

const MAX_INSPECTIONS: usize = 256;
/// Each lock with a waiting owner is inspected periodically. A client with waiters spaces its
/// inspections by this much, so that they share a query.
const INSPECTION_SPACING: Duration = Duration::from_millis(10);

pub struct Worker<'a> {
    connection: Connection,
    config: &'a Config,
    events: &'a UnboundedSender<Event>,
    tickets: Tickets,
    poller: Poller,
    inspections: Vec<Inspection>,
    next_inspection: Instant,
    next_heartbeat: Instant,
}

impl<'a> Worker<'a> {
    pub fn new(
        connection: Connection,
        config: &'a Config,
        events: &'a UnboundedSender<Event>,
    ) -> Self {
        let now = Instant::now();
        Self {
            connection,
            config,
            events,
            tickets: Tickets::default(),
            poller: Poller::new(),
            inspections: Vec::new(),
            next_inspection: now,
            next_heartbeat: now,
        }
    }

    /// Runs until the session becomes unusable.
    pub async fn run(
        mut self,
        jobs: &mut JobQueue,
        sweeper: &mut Sweeper,
        reaper: &mut Reaper,
    ) -> Result<Infallible> {
        loop {
            if sweeper.due_at() <= Instant::now()
                && let Err(error) = sweeper.run(&mut self.connection).await
            {
                fail_if_transient(&error)?;
            }
            self.run_jobs(jobs).await?;
            // A queued renewal goes first, and its batch includes the poll.
            if self.next_poll() <= Instant::now() && !jobs.has_renewals() {
                let rows = self.connection.query(&self.poller.statement(self.config)).await?;
                self.deliver_events(rows)?;
            }
            self.remove_expired(reaper).await?;
            if !self.inspections.is_empty() && self.next_inspection <= Instant::now() {
                self.inspect().await?;
            }
            let _ = timeout_at(self.next_wakeup().min(sweeper.due_at()), jobs.ready()).await;
            // Lets the other tasks that were just woken add their requests to the next batch.
            yield_now().await;
        }
    }

    fn next_poll(&self) -> Instant {
        self.poller.next_poll(&self.tickets, self.connection.round_trip_time())
    }

    fn next_wakeup(&self) -> Instant {
        let heartbeat = self.tickets.has_waiters().then_some(self.next_heartbeat);
        let inspection = (!self.inspections.is_empty()).then_some(self.next_inspection);
        [heartbeat, inspection]
            .into_iter()
            .flatten()
            .fold(self.next_poll(), Instant::min)
    }

    /// Executes up to one batch of lock operations, and the job that ends the batch.
    async fn run_jobs(&mut self, jobs: &mut JobQueue) -> Result<()> {
        let mut calls = Vec::new();
        let mut owner_bytes = 0;
        while calls.len() < batch::MAX_REQUESTS
            && owner_bytes < batch::MAX_OWNER_BYTES
            && let Some(job) = jobs.pop(calls.len())
        {
            match job {
                WorkItem::Call(call) => {
                    match self.tickets.cached_reply(call.operation, &call.request) {
                        Some(reply) => drop(call.reply.send(Ok(reply))),
                        None => {
                            let key = self.config.keys.qualify(&call.request.lock);
                            if let Some(sql) =
                                precondition::statements(call.operation, &key, &call.request)
                            {
                                self.run_batch(calls).await?;
                                return self.run_alone(call, &sql).await;
                            }
                            owner_bytes += call.request.owner_or_ticket().len();
                            calls.push(call);
                        }
                    }
                }
                WorkItem::ExclusiveReentry(call) => {
                    self.run_batch(calls).await?;
                    let key = self.config.keys.qualify(&call.request.lock);
                    let sql = precondition::exclusive_reentry(&key, &call.request);
                    return self.run_alone(call, &sql).await;
                }
                WorkItem::Inspect(inspection) => self.inspections.push(inspection),
                WorkItem::AcquireAll { requests, reply } => {
                    self.run_batch(calls).await?;
                    return respond(reply, self.acquire_all(&requests).await);
                }
                WorkItem::Query { sql, reply } => {
                    self.run_batch(calls).await?;
                    return respond(reply, self.connection.query(&sql).await);
                }
            }
        }
        self.run_batch(calls).await
    }

    /// Executes a call that has its own statements, in a transaction of its own.
    async fn run_alone(&mut self, call: Call, sql: &str) -> Result<()> {
        match precondition::execute(&mut self.connection, sql).await {
            Ok(reply) => {
                // A larger size may admit one of the client's own waiters.
                if self.tickets.waits_for(&call.request.lock) {
                    self.poller.poll_now();
                }
                self.complete(call, &reply);
                Ok(())
            }
            Err(error) => respond(call.reply, Err(error)),
        }
    }

    /// Executes the calls together or, if the server refuses that, one by one.
    async fn run_batch(&mut self, calls: Vec<Call>) -> Result<()> {
        for call in self.try_batch(calls).await? {
            self.try_batch(vec![call]).await?;
        }
        Ok(())
    }

    /// Executes the calls, along with any writes that the session itself needs. Returns them if
    /// there are several and the batch was refused, since only one may be at fault.
    async fn try_batch(&mut self, calls: Vec<Call>) -> Result<Vec<Call>> {
        let sent_at = Instant::now();
        let needs_heartbeat = self.tickets.has_waiters() && self.next_heartbeat <= sent_at;
        if calls.is_empty() && !needs_heartbeat && !self.poller.needs_batch() {
            return Ok(Vec::new());
        }
        let acquires = calls.iter().filter(|call| call.operation == Operation::Acquire);
        let waiter_timeout = self
            .tickets
            .waiter_timeout(acquires.map(|call| call.request.lease))
            .max(MIN_ROUND_TRIPS_PER_TIMEOUT * self.connection.round_trip_time());
        let mut commands: Vec<_> = calls
            .iter()
            .map(|call| self.command(call.operation.wire_name(), &call.request))
            .collect();
        commands.extend(self.poller.take_acknowledgments());

        let heartbeat_due = sent_at + waiter_timeout / MYSQL_HEARTBEATS_PER_TIMEOUT;
        if needs_heartbeat {
            commands.push(Command::heartbeat());
        }
        // A request that queues also sets the timeout, possibly to a shorter one.
        self.next_heartbeat = self.next_heartbeat.min(heartbeat_due);

        let client_id = &self.config.client_id;
        // The batch may hand a lock off to one of the client's own waiters, or revoke its own hold.
        let may_cause_event = |call: &Call| {
            call.operation == Operation::Revoke || self.tickets.waits_for(&call.request.lock)
        };
        let poll = (self.next_poll() <= sent_at || calls.iter().any(may_cause_event))
            .then(|| self.poller.statement(self.config));
        match batch::execute(
            &mut self.connection,
            client_id,
            waiter_timeout,
            &commands,
            poll,
        )
        .await
        {
            Ok(outcome) => {
                if needs_heartbeat {
                    self.next_heartbeat = heartbeat_due;
                }
                for (call, reply) in calls.into_iter().zip(outcome.replies) {
                    self.complete(call, &reply);
                }
                if let Some(rows) = outcome.poll_rows {
                    self.deliver_events(rows)?;
                }
            }
            Err(error) if calls.is_empty() => return Err(error),
            Err(BackendError::Permanent(_)) if calls.len() > 1 => return Ok(calls),
            Err(error) => {
                for call in calls {
                    self.tickets.invalidate_waiter(&call.request.ticket);
                    let _ = call.reply.send(Err(error.clone()));
                }
                fail_if_transient(&error)?;
            }
        }
        Ok(Vec::new())
    }

    fn complete(&mut self, call: Call, text: &str) {
        let Call {
            operation,
            request,
            reply: responder,
        } = call;
        let result = codec::decode_reply(text, request.lease);
        if let Ok(reply) = result {
            let may_lead_to_handoff = match reply {
                Reply::Queued { .. } => !self.tickets.is_waiting(&request.ticket),
                Reply::Released => self.tickets.waits_for(&request.lock),
                _ => false,
            };
            if may_lead_to_handoff {
                self.poller.watch(&request.lock);
            }
            self.tickets.record(operation, &request, reply);
        }
        let _ = responder.send(result);
    }

    async fn acquire_all(&mut self, requests: &[Request]) -> Result<Reply> {
        let commands: Vec<_> =
            requests.iter().map(|request| self.command("all", request)).collect();
        let client_id = &self.config.client_id;
        let outcome = batch::execute(
            &mut self.connection,
            client_id,
            Duration::ZERO,
            &commands,
            None,
        )
        .await?;
        let reply = codec::decode_reply(&outcome.replies[0], requests[0].lease)?;
        for request in requests {
            self.tickets.record(Operation::TryAcquire, request, reply);
        }
        Ok(reply)
    }

    fn command(&self, operation: &str, request: &Request) -> Command {
        Command::new(operation, self.config.keys.qualify(&request.lock), request)
    }

    fn deliver_events(&mut self, poll_rows: Vec<Row>) -> Result<()> {
        for event in self.poller.on_rows(poll_rows, self.config)? {
            if let Event::Recheck { ticket, .. } = &event {
                self.tickets.invalidate_waiter(ticket);
            }
            let _ = self.events.send(event);
        }
        Ok(())
    }

    async fn remove_expired(&mut self, reaper: &mut Reaper) -> Result<()> {
        let rows = self.poller.take_expired();
        match reaper.run(&mut self.connection, self.config, &self.tickets, rows).await {
            // There may be a handoff to this client, or more expired rows.
            Ok(true) => self.poller.poll_now(),
            Ok(false) => {}
            Err(error) => fail_if_transient(&error)?,
        }
        Ok(())
    }

    async fn inspect(&mut self) -> Result<()> {
        let count = self.inspections.len().min(MAX_INSPECTIONS);
        let inspections: Vec<_> = self.inspections.drain(..count).collect();
        let result = inspect::run(&mut self.connection, &self.config.keys, inspections).await;
        if self.tickets.has_waiters() {
            self.next_inspection = Instant::now() + INSPECTION_SPACING;
        }
        result.or_else(|error| fail_if_transient(&error))
    }
}

/// Sends a job's result, and fails if it ends the session.
fn respond<T>(responder: Responder<T>, result: Result<T>) -> Result<()> {
    let outcome = result.as_ref().err().map_or(Ok(()), fail_if_transient);
    let _ = responder.send(result);
    outcome
}

/// A permanent error affects only its request. A transient one calls for a new session.
fn fail_if_transient(error: &BackendError) -> Result<()> {
    match error {
        BackendError::Transient(_) => Err(error.clone()),
        BackendError::Permanent(_) => Ok(()),
    }
}
