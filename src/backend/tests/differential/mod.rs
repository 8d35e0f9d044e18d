//! Differential tests: the memory backend and the lock script on a real server must produce the
//! same replies, events and state for the same operations.
//!
//! [`sql`] compares it with the SQL backends. To replay a run of either:
//!
//! ```sh
//! LOCKWRIGHT_SEED=7 cargo test --all-features --lib differential -- --ignored
//! ```

#[cfg(all(feature = "mysql", feature = "postgres"))]
mod database;
#[cfg(all(feature = "mysql", feature = "postgres"))]
mod sql;

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use support::{resp, server};
use tokio::time::{Instant, advance};

use crate::backend::memory::{MemoryBackend, Server};
use crate::backend::redis::scripts::{self, Script};
use crate::protocol::Operation::{
    self, Acquire, Assign, Detach, Keep, Reenter, Release, Renew, Resize, Revoke, TryAcquire,
};
use crate::protocol::timing::GRACE_PERIOD;
use crate::protocol::{
    ALL_PERMITS, BackendHandle, Event, Kind, LockInfo, Reply, Request, TicketId, TicketInfo, codec,
};

const LOCKS: usize = 25;
const STEPS_PER_LOCK: usize = 400;
/// The last client is not subscribed to its events, as if it had crashed.
const CLIENTS: usize = 3;

/// Prepended to a script, so that `TIME` returns the last argument instead of the server's clock.
const MOCK_CLOCK: &str = "local server, clock = redis, table.remove(ARGV)
local redis = { call = function(name, ...)
  if name == 'TIME' then return { clock:sub(1, -4), tostring(clock % 1000 * 1000) } end
  return server.call(name, ...)
end, pcall = server.pcall }
";

#[tokio::test(start_paused = true)]
#[ignore = "needs Redis"]
async fn random_operations_have_the_same_outcome() {
    fastrand::seed(seed());
    let operations = [
        Acquire, Acquire, Acquire, Acquire, TryAcquire, Reenter, Renew, Keep, Release, Revoke,
        Detach, Resize, Assign,
    ];
    let mut harness = Harness::new();
    let mut reply_kinds = BTreeSet::new();
    for lock in 0..LOCKS {
        harness.memory_tokens = TokenIndex::default();
        harness.script_tokens = TokenIndex::default();
        let mut requests = Vec::new();
        for step in 0..STEPS_PER_LOCK {
            if requests.is_empty() || fastrand::u8(..12) == 0 {
                requests.extend((0..CLIENTS).map(|client| random_request(lock, client, step)));
            }
            let random = fastrand::u64(..1500);
            let pause = pick(&[0, 0, 0, 0, 1, random, random, 300, 3000, 5000]);
            advance(Duration::from_millis(pause)).await;

            let recent = &requests[requests.len().saturating_sub(4 * CLIENTS)..];
            let mut request = pick(recent);
            let operation = match pick(&operations) {
                Resize if request.limit == ALL_PERMITS || lock % 4 == 1 => Acquire,
                operation => operation,
            };
            request.may_rejoin = TicketId::parse(&request.ticket).is_fair() && fastrand::bool();
            if operation == Resize {
                request.ticket = format!("0:{step}").into();
                if fastrand::u8(..4) == 0 {
                    request.permits = 0;
                }
            }
            // On a semaphore, another owner could re-enter with a different limit.
            if operation == Assign && lock % 2 == 0 {
                request.owner = pick(&[None, Some("ann"), Some("bob 2")]).map(Arc::from);
            }
            let reply = harness.call(operation, &request).await;
            reply_kinds.insert(reply.split(' ').next().unwrap().to_owned());
        }
    }
    assert_eq!(
        reply_kinds.len(),
        9,
        "every kind of reply should occur: {reply_kinds:?}"
    );
}

/// A waiter that has just become the head has no heartbeat yet, so five seconds without a request
/// must not remove it. Random operations rarely reach this state.
#[tokio::test(start_paused = true)]
#[ignore = "needs Redis"]
async fn new_queue_head_is_not_presumed_dead() {
    let mut harness = Harness::new();
    let [mut holder, first, second, third] = ["2:1", "1:2", "0:3", "1:4"].map(single_permit);
    holder.lease = Duration::from_secs(3);
    for (pause, operation, request, expected) in [
        (0, Acquire, &holder, "granted 0 0"),
        (0, Acquire, &first, "queued 0"),
        (0, Acquire, &second, "queued 1"),
        (0, Acquire, &third, "queued 2"),
        (2900, Acquire, &first, "queued 0"),
        (100, Acquire, &third, "queued 1"),
        (100, Renew, &first, "granted 1 1"),
        (5000, Acquire, &third, "queued 1"),
    ] {
        advance(Duration::from_millis(pause)).await;
        assert_eq!(harness.call(operation, request).await, expected);
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "needs Redis"]
async fn any_ticket_of_a_client_refreshes_its_heartbeat() {
    let mut harness = Harness::new();
    let [holder, head, last] = ["2:1", "0:2", "0:3"].map(single_permit);
    assert_eq!(harness.call(Acquire, &holder).await, "granted 0 0");
    assert_eq!(harness.call(Acquire, &head).await, "queued 0");
    assert_eq!(harness.call(Acquire, &last).await, "queued 1");
    for _ in 0..6 {
        advance(Duration::from_millis(1500)).await;
        assert_eq!(harness.call(Acquire, &last).await, "queued 1");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "needs Redis"]
async fn pause_does_not_change_the_token_of_a_repeated_acquire() {
    let mut harness = Harness::new();
    let holder = Request {
        limit: 3,
        ..single_permit("0:1")
    };
    let first = harness.call(Acquire, &holder).await;
    let pause = Request {
        permits: 0,
        ..holder.clone()
    };
    assert_eq!(harness.call(Resize, &pause).await, "size 0");
    assert_eq!(harness.call(Acquire, &holder).await, first);
}

/// A grant, a grace period and a size each leave a hash behind.
#[tokio::test(start_paused = true)]
#[ignore = "needs Redis"]
async fn returning_job_pauses_a_pool_only_if_nothing_is_stored() {
    let job = |ticket| Request {
        limit: 3,
        may_rejoin: true,
        ..single_permit(ticket)
    };
    for (operation, expected) in [
        (TryAcquire, "granted 0 0"),
        (Acquire, "rejoined 0"),
        (Resize, "size 1"),
    ] {
        let mut harness = Harness::new();
        assert_eq!(harness.call(operation, &job("0:02")).await, expected);
        harness.call(Release, &job("0:02")).await;
        advance(GRACE_PERIOD).await;
        assert_eq!(harness.call(Acquire, &job("1:01")).await, "rejoined 0");
        let reply = harness.call(Acquire, &job("1:01")).await;
        assert!(reply.starts_with("granted"), "{reply} after {operation:?}");
    }
}

#[tokio::test(start_paused = true)]
#[ignore = "needs Redis"]
async fn heartbeat_of_an_evicted_head_does_not_evict_its_client_again() {
    let mut harness = Harness::new();
    let mut requests = ["0:1", "2:02", "1:03", "1:04", "2:05"].map(single_permit);
    for request in &mut requests {
        harness.call(Acquire, request).await;
        request.may_rejoin = true;
    }
    let [holder, head, next, _, last] = &requests;
    for (pause, operation, request, expected) in [
        (0, Acquire, head, "queued 0"),
        (0, Release, holder, "done"),
        (2000, Acquire, next, "granted 1 1"),
        (2999, Acquire, last, "rejoined 1"),
        (1, Acquire, head, "rejoined 0"),
        (0, Acquire, last, "queued 2"),
    ] {
        advance(Duration::from_millis(pause)).await;
        assert_eq!(harness.call(operation, request).await, expected);
    }
}

fn seed() -> u64 {
    let seed = std::env::var("LOCKWRIGHT_SEED").map_or(0, |seed| seed.parse().unwrap());
    println!("LOCKWRIGHT_SEED={seed}");
    seed
}

fn pick<T: Clone>(choices: &[T]) -> T {
    fastrand::choice(choices).unwrap().clone()
}

fn single_permit(ticket: &str) -> Request {
    let kind = Kind::Semaphore { limit: 1 };
    let lease = Duration::from_secs(30);
    Request::new("{lock}".into(), ticket.into(), kind, 1, lease)
}

/// Odd-numbered locks are semaphores, and the others are read/write locks.
fn random_request(lock: usize, client: usize, sequence: usize) -> Request {
    let is_semaphore = lock % 2 == 1;
    // Two of three tickets are fair.
    let mark = if sequence.is_multiple_of(3) { "" } else { "0" };
    // To keep a shared read, the engine re-enters it with the shared ticket as the owner.
    let other_ticket = (!is_semaphore && client != 0).then(|| format!("0:{mark}{sequence}"));
    let owner = pick(&[None, other_ticket.as_deref(), Some("ann"), Some("bob 2")]);
    let limit = match owner {
        _ if !is_semaphore => ALL_PERMITS,
        // An owner never re-enters with a different limit.
        Some(_) => 3,
        None => pick(&[3, 3, 3, 4, ALL_PERMITS]),
    };
    let mut request = Request::new(
        format!("{{lock {lock}}}").into(),
        format!("{client}:{mark}{sequence}").into(),
        Kind::Semaphore { limit },
        pick(&[1, 2, limit, limit]),
        Duration::from_millis(pick(&[300, 3_000, 30_000, 300_000])),
    );
    request.owner = owner.map(Arc::from);
    request
}

/// Everything observable about one operation. The reply and the events are in wire format.
#[derive(PartialEq, Debug)]
struct Outcome {
    reply: String,
    events: Vec<String>,
    holders: Vec<TicketInfo>,
    waiters: Vec<TicketInfo>,
}

impl Outcome {
    /// Removes what may differ: token values, the order of events and holders, and waiting times.
    fn normalized(
        reply: &str,
        mut events: Vec<String>,
        lock: Option<LockInfo>,
        tokens: &mut TokenIndex,
    ) -> Self {
        let reply = tokens.replace_token(reply, 1);
        events.sort_by_key(|event| event.split(' ').nth(2)?.parse::<i64>().ok());
        for event in &mut events {
            *event = tokens.replace_token(event, 2);
        }
        events.sort();

        let (mut holders, mut waiters) =
            lock.map(|lock| (lock.holders, lock.waiters)).unwrap_or_default();
        holders.sort_by(|a, b| a.ticket.cmp(&b.ticket));
        for waiter in &mut waiters {
            waiter.since = UNIX_EPOCH;
        }
        Self {
            reply,
            events,
            holders,
            waiters,
        }
    }
}

/// Numbers the distinct tokens in order of appearance.
#[derive(Default)]
struct TokenIndex(Vec<i64>);

impl TokenIndex {
    /// If `text` is a grant, replaces the token in the given field with its number.
    fn replace_token(&mut self, text: &str, field: usize) -> String {
        let mut fields: Vec<_> = text.split(' ').map(str::to_owned).collect();
        if fields[0] == "granted" {
            let token = fields[field].parse().unwrap();
            if !self.0.contains(&token) {
                self.0.push(token);
            }
            let index = self.0.iter().position(|seen| *seen == token).unwrap();
            fields[field] = index.to_string();
        }
        fields.join(" ")
    }
}

struct Harness {
    started_at: Instant,
    memory: Arc<Mutex<Server>>,
    memory_clients: [BackendHandle; CLIENTS],
    memory_tokens: TokenIndex,
    commands: resp::Connection,
    subscriber: resp::Connection,
    script_tokens: TokenIndex,
    _redis: server::Server,
}

impl Harness {
    fn new() -> Self {
        let memory = Arc::<Mutex<Server>>::default();
        let mut memory_clients = [(); CLIENTS].map(|()| MemoryBackend::attach(memory.clone()));
        memory_clients[CLIENTS - 1].events.close();

        let redis = server::Server::start();
        let mut subscriber = redis.connection();
        for client in 0..CLIENTS - 1 {
            subscriber.ok(&["SUBSCRIBE", &format!("wake:{client}")]);
        }
        Self {
            started_at: Instant::now(),
            memory,
            memory_clients,
            memory_tokens: TokenIndex::default(),
            commands: redis.connection(),
            subscriber,
            script_tokens: TokenIndex::default(),
            _redis: redis,
        }
    }

    /// Runs an operation on both implementations, compares the outcomes and returns the reply.
    async fn call(&mut self, operation: Operation, request: &Request) -> String {
        let memory = self.call_memory(operation, request).await;
        let script = self.call_script(operation, request);
        assert_eq!(memory, script, "{operation:?} {request:?}");
        memory.reply
    }

    async fn call_memory(&mut self, operation: Operation, request: &Request) -> Outcome {
        let client: usize = request.ticket.split(':').next().unwrap().parse().unwrap();
        let backend = self.memory_clients[client].backend.clone();
        let reply = encode_reply(backend.call(operation, request).await.unwrap());

        let mut events = Vec::new();
        for client in &mut self.memory_clients {
            while let Ok(event) = client.events.try_recv() {
                events.push(encode_event(event, &request.lock));
            }
        }

        let mut lock = backend.inspect(&request.lock).await.unwrap().pop();
        let mut server = self.memory.lock().unwrap();
        let state = server.locks.get_mut(&request.lock).unwrap();
        for holder in lock.iter_mut().flat_map(|lock| &mut lock.holders) {
            // `inspect` uses the system clock, which is not paused.
            holder.since = self.mock_time(state.held_since(&holder.ticket).unwrap());
        }
        Outcome::normalized(&reply, events, lock, &mut self.memory_tokens)
    }

    fn call_script(&mut self, operation: Operation, request: &Request) -> Outcome {
        let key = &*request.lock;
        let queue = format!("{key}:queue");
        // Revoking must work with the ticket alone.
        let encoded = match operation {
            Revoke => String::new(),
            _ => {
                let mut terms = String::new();
                codec::encode_request(request, &mut terms);
                terms
            }
        };
        let name = match operation {
            Acquire if request.may_rejoin => "rejoin",
            _ => operation.wire_name(),
        };
        let mut floor = "0".to_owned();
        if operation == Detach {
            let prepare = ["2", key, &queue, "since", &request.ticket, &encoded, "0"];
            let reply = self.eval(&scripts::LOCK, &prepare).text();
            floor = reply.strip_prefix("number ").unwrap_or("0").to_owned();
        }
        let args = ["2", key, &queue, name, &request.ticket, &encoded, &floor];
        let reply = match self.eval(&scripts::LOCK, &args) {
            resp::Reply::Array(batch) => batch[0].text(),
            reply => reply.text(),
        };

        // The reply to PING follows all messages that the script published.
        self.subscriber.send(&["PING"]);
        let mut events = Vec::new();
        while let [kind, _, payload] = &self.subscriber.read().strings()[..]
            && kind == "message"
        {
            events.push(payload.clone());
        }

        let page = self.eval(&scripts::INSPECT, &["2", key, &format!("{key}:queue")]).strings();
        let lock = codec::decode_locks(&page, |key| Some(key.to_owned())).next();
        Outcome::normalized(&reply, events, lock, &mut self.script_tokens)
    }

    fn eval(&mut self, script: &Script, args: &[&str]) -> resp::Reply {
        let source = format!("{MOCK_CLOCK}{}", script.source);
        let now = self.mock_time(Instant::now()).duration_since(UNIX_EPOCH);
        let now = now.unwrap().as_millis().to_string();
        self.commands.ok(&[&["EVAL", &source], args, &[&now]].concat())
    }

    /// Converts tokio's paused time to the time that the scripts see.
    fn mock_time(&self, instant: Instant) -> SystemTime {
        UNIX_EPOCH + Duration::from_secs(1_800_000_000) + (instant - self.started_at)
    }
}

fn encode_reply(reply: Reply) -> String {
    match reply {
        Reply::Granted(grant) => {
            format!("granted {} {}", grant.token, u8::from(grant.is_contended))
        }
        Reply::Queued { position } => format!("queued {position}"),
        Reply::Rejoined { position } => format!("rejoined {position}"),
        Reply::Busy => "busy".to_owned(),
        Reply::Deadlock => "deadlock".to_owned(),
        Reply::LimitMismatch(limit) => format!("limit {limit}"),
        Reply::NotHeld => "gone".to_owned(),
        Reply::Released => "done".to_owned(),
        Reply::Size(size) => format!("size {size}"),
        Reply::Number(number) => format!("number {number}"),
    }
}

fn encode_event(event: Event, current_lock: &str) -> String {
    match event {
        Event::Granted {
            lock,
            ticket,
            grant,
        } => format!(
            "granted {ticket} {} {} {} {lock}",
            grant.token,
            grant.lease.as_millis(),
            u8::from(grant.is_contended)
        ),
        Event::Stalled {
            lock,
            ticket,
            remaining,
        } => format!("stalled {ticket} {} {lock}", remaining.as_millis()),
        Event::Contended { lock, ticket } => format!("wanted {ticket} {lock}"),
        Event::Revoked { ticket } => format!("gone {ticket} {current_lock}"),
        other => panic!("the memory backend sent {other:?}"),
    }
}
