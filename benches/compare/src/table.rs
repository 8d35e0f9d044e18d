//! The rows and columns of the comparison.

use crate::workload::Workload;

/// A set of runs that has its own published tables.
#[derive(Clone, Copy, PartialEq)]
pub enum Comparison {
    Guards,
    Writes,
}

pub struct Row {
    pub title: &'static str,
    pub workload: Workload,
    pub clients: usize,
    /// The total over all clients. Zero for a handoff.
    pub tasks: usize,
    pub target: Target,
    /// The manual gives this row's ratios.
    pub is_headline: bool,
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
pub const WRITE_ROWS: [Row; 6] = [
    Row::new("one lock, 4 x 32, 1 ms of work", Workload::Work, 4, 128),
    Row::new("the same, 1 ms RTT", Workload::Work, 4, 128).on(Target::DistantServer),
    Row::new("uncontended, 1 task", Workload::Fresh, 1, 1),
    Row::new("uncontended, 256 tasks", Workload::Fresh, 1, 256),
    Row::new("fair lock, 16 x 1", Workload::Fair, 16, 16),
    Row::new("re-entry", Workload::Reenter, 1, 1),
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
    /// The first word identifies the library to its runner, and its `Form` after a slash.
    pub title: &'static str,
    pub program: Program,
}

pub const BUILDS: [Library; 4] = [
    Library::new("lockwright", Program::RustWithFred),
    Library::new("lockwright (redis)", Program::RustWithRedis),
    Library::new("released (fred)", Program::RustWithFred),
    Library::new("released (redis)", Program::RustWithRedis),
];

/// What `--writes` runs in place of [`BUILDS`].
pub const FORMS: [Library; 3] = [
    Library::new("lockwright/call", Program::RustWithFred),
    Library::new("lockwright/write", Program::RustWithFred),
    Library::new("released/write", Program::RustWithFred),
];

pub const ALTERNATIVES: [Library; 7] = [
    Library::new("SET NX", Program::RustWithFred),
    Library::new("rslock", Program::RustWithFred),
    Library::new("distkit", Program::RustWithFred),
    Library::new("redislock", Program::Go),
    Library::new("redsync", Program::Go),
    Library::new("rueidislock", Program::Go),
    Library::new("Redisson", Program::Java),
];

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
        ours.iter().chain(&ALTERNATIVES)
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
    const fn new(title: &'static str, program: Program) -> Self {
        Self { title, program }
    }

    pub fn id(&self) -> &'static str {
        self.title.split(' ').next().unwrap_or_default()
    }

    pub fn is_released(&self) -> bool {
        self.title.starts_with("released")
    }

    pub fn is_alternative(&self) -> bool {
        !self.title.starts_with("lockwright") && !self.is_released()
    }

    /// Returns what the library runs in a row, if anything.
    pub fn workload(&self, row: &Row) -> Option<Workload> {
        let is_ours = !self.is_alternative();
        let is_baseline = self.id() == "SET";
        let has_every_kind = is_ours || self.id() == "Redisson";
        let is_supported = match row.workload {
            _ if row.target == Target::Cluster => is_ours || is_baseline,
            // The baseline has no read lock, so each of its tasks gets an uncontended one.
            Workload::Read | Workload::Mixed if is_baseline => return Some(Workload::Fresh),
            Workload::Read | Workload::Mixed => has_every_kind || self.id() == "distkit",
            Workload::Dropped => is_ours || is_baseline,
            Workload::With | Workload::Permits => is_ours,
            Workload::Fair | Workload::Reenter => has_every_kind,
            Workload::Fresh | Workload::Hot | Workload::Work | Workload::Handoff => true,
        };
        is_supported.then_some(row.workload)
    }
}
