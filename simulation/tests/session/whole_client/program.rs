//! Programs that combine every feature of the client.
//!
//! Any tree of steps is a valid program, so shrinking can remove any part. The interpreter adds the
//! `timeout` or `max_hold` that the manual asks of a program which could otherwise deadlock.

use std::num::NonZeroU32;
use std::sync::LazyLock;
use std::time::Duration;

use super::losses::Loss;
use super::promotions::Promotion;
use crate::epochs::Hosting;
use crate::protocol::Kind;
use crate::protocol::timing::BACKOFF_THRESHOLD;
use crate::uneven::Delay;

pub const CLIENTS: usize = 3;
pub const POOL_SIZE: u32 = 2;

/// The names of the locks, in the order in which a program may nest them without a timeout.
pub const NAMES: [&str; 6] = ["a", "b", "c:x", "c:y", "c:z", "pool"];
pub const KEYS: [&str; 3] = ["c:x", "c:y", "c:z"];

/// Further keys, which only pages and `write_all` use. They sort before [`KEYS`].
pub static ROWS: LazyLock<Vec<&str>> =
    LazyLock::new(|| (0..60).map(|row| &*format!("c:r{row:02}").leak()).collect());

/// A key that `get_with` looks up as a `TupleKey`.
pub const PAIR: &str = "c:t:1";

/// A key that loads leave out, and one that makes them fail.
pub const ABSENT: &str = "c:absent";
pub const INVALID: &str = "c:invalid";

/// The scheduled job shares its lock with ordinary callers.
pub const JOB: &str = "a";

#[derive(Clone, Debug)]
pub struct Program {
    pub mode: Mode,
    pub lease: Duration,
    pub cache_capacity: usize,
    pub cache_weight: Option<u64>,
    pub cache_lease: Option<Duration>,
    pub max_idle: Option<Duration>,
    pub keeps_free: bool,
    pub backoff_threshold: NonZeroU32,
    pub round_trips: [Duration; CLIENTS],
    pub delay: Delay,
    pub shards: usize,
    pub hosting: Hosting,
    /// The only shard that a fault of the network or the server affects. `None` stands for all.
    pub faulty_shard: Option<usize>,
    pub tasks: Vec<Task>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Mode {
    /// A few short tasks that nest any steps, with at most one fault. Each error needs a cause.
    Nesting,
    /// Steady traffic without a fault or a cycle. Nothing fails, and each wait has a `bound`.
    Healthy,
    /// The same for all clients but [`SICK_CLIENT`], which has a fault.
    OneSickParty,
    /// The same, but writes wait for each other in a cycle, and one lookup fails.
    Cycle,
}

pub const SICK_CLIENT: usize = CLIENTS - 1;

#[derive(Clone, Debug)]
pub struct Task {
    pub client: usize,
    pub steps: Vec<Step>,
}

#[derive(Clone, Debug)]
pub struct Step {
    pub action: Action,
    /// The work under the lock, the load, or the steps that the action applies to.
    pub body: Vec<Step>,
}

#[derive(Clone, Debug)]
pub enum Action {
    Sleep(Duration),
    Lock(LockStep),
    Lookup(Lookup),
    Once {
        slot: u64,
        timeout: Option<Duration>,
    },
    /// Runs a job runner, whose job is the body.
    Runner(RunnerStep),
    /// Runs the body in the scope of a new owner.
    AsOwner,
    /// Runs the body in the next client, with the current owner, like a remote procedure call.
    Remote,
    /// Runs the steps of the body in order.
    Sequence,
    /// Runs the steps of the body concurrently.
    Join,
    /// Runs the body this many times, in order.
    Repeat(u32),
    /// Starts the body in a new task after each period, whether or not the earlier ones have ended.
    Arrivals {
        count: u32,
        period: Duration,
    },
    Invalidate(&'static str),
    /// Changes every row without a lock, and then clears the keyed cache everywhere.
    Import,
    /// Replaces the client's cache with a new one.
    DropCache,
    Fault(Fault),
}

#[derive(Clone, Debug)]
pub struct LockStep {
    /// Sorted by name.
    pub targets: Vec<Target>,
    pub style: Style,
    pub via: Via,
    pub timeout: Option<Duration>,
    pub max_hold: Option<Duration>,
    pub fails_fast: bool,
    pub reports_position: bool,
    /// The longest wait that the work ahead of it explains.
    pub bound: Option<Duration>,
}

#[derive(Clone, Copy, Debug)]
pub struct RunnerStep {
    pub target: Target,
    /// That of `spawn_loop`. `None` stands for `spawn_every`.
    pub pause: Option<Duration>,
    /// The time until `stop`.
    pub lifetime: Duration,
    /// The timeout of that stop, after which the client is closed.
    pub grace: Option<Duration>,
    /// How the first run ends.
    pub misstep: Option<Misstep>,
    /// The job then fails if `close` has begun.
    pub ends_with_write: bool,
    /// No step of the program can wait for long, so every slot has to succeed.
    pub is_punctual: bool,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Misstep {
    Fails,
    Panics,
    Hangs,
}

/// How a step reaches its lock. All but the first are for the write of one key.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Via {
    Name,
    /// `Cached::write`.
    Cached,
    /// The step commits without the lock and calls `invalidate_everywhere`, instead of running its body.
    /// That takes no options, so a step that has any is an ordinary write.
    Invalidation,
}

#[derive(Clone, Copy, Debug)]
pub struct Target {
    pub name: &'static str,
    pub kind: Kind,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Style {
    Call,
    TryCall,
    ToCompletion,
    /// `Guard::call_to_completion`, some time after the acquire.
    GuardToCompletion,
    Guard,
    /// The guard moves to another task, and outlives its caller.
    Escape,
    /// The guard is detached, and the next client resumes it to run the body.
    Detach,
}

impl Style {
    pub fn is_uncancellable(self) -> bool {
        matches!(self, Self::ToCompletion | Self::GuardToCompletion)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Lookup {
    pub key: &'static str,
    pub form: Form,
    pub read_through_after: Option<Duration>,
    pub refresh_after: Option<Duration>,
    pub tag: Option<Tag>,
    /// The longest time that the work ahead of it and its own loads explain.
    pub bound: Option<Duration>,
}

/// The lookup passes the time of each key's latest tagged change to `loaded_after`.
#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Tag {
    Read,
    /// It first makes such a change to its key, without the lock.
    Change,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Form {
    Get,
    GetWith,
    /// `RwLock::cached`.
    Single,
    /// `get_many_with`, for the key and this many of those that follow it.
    Many(usize),
    /// `get_many_with`, for the key, this many [`ROWS`], and possibly [`ABSENT`] or [`INVALID`].
    Page(usize, Option<&'static str>),
    IfCached,
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Fault {
    Hang,
    /// Drops the body's future.
    DropAfter(Duration),
    /// Keeps the body's future, and never polls it again.
    ParkAfter(Duration),
    Kill,
    /// The client's application code stops, and its requests are lost.
    Pause(Duration),
    /// Only its requests are lost.
    Partition(Duration),
    /// Its next call is executed, but has no reply. That must fail nothing.
    LoseReply,
    /// It notices at once.
    Disconnect(Duration),
    /// Every client is disconnected, and then moves to a new primary.
    Failover(Duration),
    /// The runtime is blocked, so no task of any client runs.
    Stall(Duration),
    Close,
    FillServer(Duration),
    /// The server loses data. Unlike other faults, it can occur twice in a program.
    Lose(Loss),
    /// A replica is promoted, and the old primary stays alive.
    Promote(Promotion),
}

pub fn count(steps: &[Step], predicate: impl Fn(&Step) -> bool + Copy) -> u32 {
    let in_step = |step: &Step| u32::from(predicate(step)) + count(&step.body, predicate);
    steps.iter().map(in_step).sum()
}

impl Step {
    pub fn new(action: Action, body: impl Into<Vec<Self>>) -> Self {
        let body = body.into();
        Self { action, body }
    }

    pub fn fault(&self) -> Option<Fault> {
        match self.action {
            Action::Fault(fault) => Some(fault),
            _ => None,
        }
    }
}

impl Program {
    pub fn new(mode: Mode, lease: Duration, tasks: Vec<Task>) -> Self {
        Self {
            mode,
            lease,
            cache_capacity: 64,
            cache_weight: None,
            cache_lease: None,
            max_idle: None,
            keeps_free: false,
            backoff_threshold: BACKOFF_THRESHOLD,
            round_trips: [Duration::ZERO; CLIENTS],
            delay: Delay::Even,
            shards: 1,
            hosting: Hosting::default(),
            faulty_shard: None,
            tasks,
        }
    }
}

impl Lookup {
    pub fn new(key: &'static str, form: Form) -> Self {
        Self {
            key,
            form,
            read_through_after: None,
            refresh_after: None,
            tag: None,
            bound: None,
        }
    }

    pub fn keys(&self) -> Vec<&'static str> {
        let further = match self.form {
            Form::Page(rows, odd) => return [&[self.key], &ROWS[..rows], odd.as_slice()].concat(),
            Form::Many(further) => further,
            _ => return vec![self.key],
        };
        let keys = KEYS.into_iter().cycle().skip_while(|key| *key != self.key);
        keys.take(1 + further).collect()
    }
}

impl LockStep {
    pub fn is_single_attempt(&self) -> bool {
        self.style == Style::TryCall || self.timeout == Some(Duration::ZERO)
    }

    pub fn new(name: &'static str, kind: Kind, style: Style) -> Self {
        Self {
            targets: vec![Target { name, kind }],
            style,
            via: Via::Name,
            timeout: None,
            max_hold: None,
            fails_fast: false,
            reports_position: false,
            bound: None,
        }
    }
}
