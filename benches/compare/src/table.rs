//! The rows and columns of the comparison.

use crate::workload::Workload;

/// A set of rows and libraries. Only the results of `Writes` are published.
#[derive(Clone, Copy, PartialEq)]
pub enum Comparison {
    Guards,
    Writes,
}

pub struct Row {
    pub title: &'static str,
    pub workload: Workload,
    pub clients: usize,
    /// The total over all clients. Zero for a handoff, and for arrivals.
    pub tasks: usize,
    pub target: Target,
    /// Whether each run has several rounds of this row.
    pub is_headline: bool,
    /// For arrivals, their rate as a share of the lock's capacity.
    pub load: Option<f64>,
    /// Whether `SET NX` runs, even if it has to take another kind of lock.
    pub has_baseline: bool,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Target {
    Server,
    /// A proxy adds 1 ms of round-trip time.
    DistantServer,
    /// Three primaries.
    Cluster,
}

pub const ROWS: [Row; 19] = [
    Row::new("uncontended, 1 task", Workload::Fresh, 1, 1).headline(),
    Row::new("uncontended, 64 tasks", Workload::Fresh, 1, 64).headline(),
    Row::new("uncontended, 256 tasks", Workload::Fresh, 1, 256).headline(),
    Row::new("uncontended, 64 tasks, 1 ms RTT", Workload::Fresh, 1, 64)
        .on(Target::DistantServer)
        .headline(),
    Row::new("dropped guard, 1 task", Workload::Dropped, 1, 1),
    Row::new("dropped guard, 256 tasks", Workload::Dropped, 1, 256),
    Row::new("Cluster, uncontended, 256 tasks", Workload::Fresh, 1, 256).on(Target::Cluster),
    Row::new("re-entry", Workload::Reenter, 1, 1).headline(),
    Row::new("one lock, 4 x 32", Workload::Hot, 4, 128),
    Row::new("one lock through `with`, 4 x 32", Workload::With, 4, 128),
    Row::new("one lock, 4 x 32, 1 ms RTT", Workload::Hot, 4, 128).on(Target::DistantServer),
    Row::new("one lock, 4 x 32, 1 ms of work", Workload::Work, 4, 128).headline(),
    Row::new("fair lock, 4 x 32", Workload::Fair, 4, 128),
    Row::new("fair lock, 16 x 1", Workload::Fair, 16, 16).headline(),
    Row::new("16 permits, 4 x 16", Workload::Permits, 4, 64),
    Row::new("one read lock, 64 tasks", Workload::Read, 1, 64),
    Row::new("95% reads, 1,000 names, 4 x 16", Workload::Mixed, 4, 64),
    Row::new("handoff latency", Workload::Handoff, 2, 0),
    Row::new("handoff latency, 1 ms RTT", Workload::Handoff, 2, 0).on(Target::DistantServer),
];

/// The rows of `--writes`.
pub const WRITE_ROWS: [Row; 14] = [
    Row::new("one lock, 4 x 32, 1 ms of work", Workload::Work, 4, 128),
    Row::new("the same, 1 ms RTT", Workload::Work, 4, 128).on(Target::DistantServer),
    Row::new("uncontended, 1 task", Workload::Fresh, 1, 1),
    Row::new("uncontended, 256 tasks", Workload::Fresh, 1, 256),
    Row::new("uncontended, 1 task, 1 ms RTT", Workload::Fresh, 1, 1).on(Target::DistantServer),
    Row::new("uncontended, 64 tasks, 1 ms RTT", Workload::Fresh, 1, 64).on(Target::DistantServer),
    Row::new("Cluster, uncontended, 256 tasks", Workload::Fresh, 1, 256).on(Target::Cluster),
    Row::new("fair lock, 16 x 1", Workload::Fair, 16, 16),
    Row::new("re-entry", Workload::Reenter, 1, 1),
    Row::new("95% reads, 1,000 names, 4 x 16", Workload::Mixed, 4, 64).without_baseline(),
    Row::arrivals("50% load", 0.5),
    Row::arrivals("90% load", 0.9),
    Row::arrivals("50% load, 1 ms RTT", 0.5).on(Target::DistantServer),
    Row::arrivals("90% load, 1 ms RTT", 0.9).on(Target::DistantServer),
];

/// The process that runs a library.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Program {
    RustWithFred,
    RustWithRedis,
    Go,
    Java,
}

pub struct Library {
    pub title: &'static str,
    /// Identifies the library to its runner, and its `Form` after a slash.
    pub id: &'static str,
    pub program: Program,
}

pub const BUILDS: [Library; 4] = [
    Library::new("lockwright", "lockwright", Program::RustWithFred),
    Library::new("lockwright (redis)", "lockwright", Program::RustWithRedis),
    Library::new("released (fred)", "released", Program::RustWithFred),
    Library::new("released (redis)", "released", Program::RustWithRedis),
];

/// What `--writes` runs in place of [`BUILDS`].
pub const FORMS: [Library; 3] = [
    Library::new("`call`", "lockwright/call", Program::RustWithFred),
    Library::new(
        "`call_to_completion`",
        "lockwright/write",
        Program::RustWithFred,
    ),
    Library::new(
        "released `call_to_completion`",
        "released/write",
        Program::RustWithFred,
    ),
];

pub const ALTERNATIVES: [Library; 8] = [
    Library::new("SET NX", "set-nx", Program::RustWithFred),
    Library::new("redissun", "redissun", Program::RustWithFred),
    Library::new("rslock", "rslock", Program::RustWithFred),
    Library::new("distkit", "distkit", Program::RustWithFred),
    Library::new("redislock", "redislock", Program::Go),
    Library::new("redsync", "redsync", Program::Go),
    Library::new("rueidislock", "rueidislock", Program::Go),
    Library::new("Redisson", "Redisson", Program::Java),
];

/// The baseline for arrivals, where the usual pause of 50 ms would be no match.
pub const EAGER_SET_NX: Library =
    Library::new("SET NX every 5 ms", "eager-set-nx", Program::RustWithFred);

impl Comparison {
    pub fn rows(self) -> &'static [Row] {
        match self {
            Self::Guards => &ROWS,
            Self::Writes => &WRITE_ROWS,
        }
    }

    pub fn libraries(self) -> impl Iterator<Item = &'static Library> {
        let ours: &[Library] = match self {
            Self::Guards => &BUILDS,
            Self::Writes => &FORMS,
        };
        let eager = (self == Self::Writes).then_some(&EAGER_SET_NX);
        ours.iter().chain(eager).chain(&ALTERNATIVES)
    }
}

impl Row {
    const fn new(title: &'static str, workload: Workload, clients: usize, tasks: usize) -> Self {
        Self {
            title,
            workload,
            clients,
            tasks,
            target: Target::Server,
            is_headline: false,
            load: None,
            has_baseline: true,
        }
    }

    const fn arrivals(title: &'static str, load: f64) -> Self {
        Self {
            load: Some(load),
            ..Self::new(title, Workload::Arrivals, 4, 0)
        }
    }

    const fn without_baseline(self) -> Self {
        Self {
            has_baseline: false,
            ..self
        }
    }

    const fn on(self, target: Target) -> Self {
        Self { target, ..self }
    }

    const fn headline(self) -> Self {
        Self {
            is_headline: true,
            ..self
        }
    }

    /// Returns the number of rounds in each run.
    pub fn rounds(&self) -> usize {
        if self.is_headline { 3 } else { 1 }
    }

    pub fn is_latency(&self) -> bool {
        self.workload == Workload::Handoff
    }
}

impl Library {
    const fn new(title: &'static str, id: &'static str, program: Program) -> Self {
        Self { title, id, program }
    }

    pub fn is_released(&self) -> bool {
        self.id.starts_with("released")
    }

    pub fn is_alternative(&self) -> bool {
        !self.id.starts_with("lockwright") && !self.is_released()
    }

    /// Returns what the library runs in a row, if anything.
    pub fn workload(&self, row: &Row) -> Option<Workload> {
        let is_ours = !self.is_alternative();
        let is_baseline = self.id == "set-nx";
        let is_redissun = self.id == "redissun";
        let has_every_kind = is_ours || is_redissun || self.id == "Redisson";
        let is_supported = match row.workload {
            // These are the libraries that do not poll.
            Workload::Arrivals => {
                has_every_kind || matches!(self.id, "eager-set-nx" | "rueidislock")
            }
            _ if self.id == EAGER_SET_NX.id || (is_baseline && !row.has_baseline) => false,
            _ if row.target == Target::Cluster => is_ours || is_baseline || is_redissun,
            // The baseline has no read lock, so each of its tasks gets an uncontended one.
            Workload::Read | Workload::Mixed if is_baseline => return Some(Workload::Fresh),
            Workload::Read | Workload::Mixed => has_every_kind || self.id == "distkit",
            Workload::Dropped => is_ours || is_baseline || is_redissun,
            Workload::With | Workload::Permits => is_ours,
            Workload::Fair | Workload::Reenter => has_every_kind,
            Workload::Fresh | Workload::Hot | Workload::Work | Workload::Handoff => true,
        };
        is_supported.then_some(row.workload)
    }
}
