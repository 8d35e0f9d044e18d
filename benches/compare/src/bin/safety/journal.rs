//! When each process worked under each lock, and the figures that follow from that.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, Result, bail};

/// Reads the wall clock, which all processes share.
pub fn now() -> Duration {
    UNIX_EPOCH.elapsed().unwrap_or_default()
}

/// The two processes of a trial. The holder asks for each lock before the contender does.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Role {
    Holder,
    Contender,
}

#[derive(Clone, Copy)]
struct Hold {
    role: Role,
    start: Duration,
    stop: Option<Duration>,
    /// `None` until the job has returned.
    has_succeeded: Option<bool>,
}

impl Hold {
    fn overlap(&self, other: &Self, end: Duration) -> Duration {
        let first_stop = self.stop.unwrap_or(end).min(other.stop.unwrap_or(end));
        first_stop.saturating_sub(self.start.max(other.start))
    }
}

/// What a line of a [runner](crate::runner) means for the trial.
pub enum Report<'a> {
    Recorded,
    /// The job has failed before its work began.
    NotGranted {
        lock: &'a str,
    },
}

#[derive(Default)]
pub struct Journal {
    /// A process holds each lock at most once.
    holds: BTreeMap<String, Vec<Hold>>,
}

impl Journal {
    pub fn record<'a>(&mut self, role: Role, line: &'a str) -> Result<Report<'a>> {
        let words: Vec<_> = line.splitn(3, ' ').collect();
        let [event, lock, ref detail @ ..] = words[..] else {
            bail!("a runner printed {line:?}")
        };
        let time = || anyhow::Ok(Duration::from_micros(detail.concat().parse()?));
        let holds = self.holds.entry(lock.to_owned()).or_default();
        match (event, holds.iter_mut().find(|hold| hold.role == role)) {
            ("@started", None) => holds.push(Hold {
                role,
                start: time()?,
                stop: None,
                has_succeeded: None,
            }),
            ("@stopped", Some(hold)) => hold.stop = Some(time()?),
            ("@succeeded", Some(hold)) => hold.has_succeeded = Some(true),
            ("@failed", Some(hold)) => hold.has_succeeded = Some(false),
            ("@failed", None) => return Ok(Report::NotGranted { lock }),
            _ => bail!("a runner printed {line:?}"),
        }
        Ok(Report::Recorded)
    }

    pub fn was_granted(&self, lock: &str, role: Role) -> bool {
        self.hold(lock, role).is_some()
    }

    /// Returns whether the lock's first job has returned, and the contender has had its turn.
    pub fn is_settled(&self, lock: &str) -> bool {
        self.first_hold(lock).is_some_and(|hold| hold.has_succeeded.is_some())
            && self.was_granted(lock, Role::Contender)
    }

    /// `jobs` are the contested locks, and `probes` the free ones, in the order of their requests.
    pub fn outcome(&self, jobs: &[String], probes: &[String]) -> Result<Outcome> {
        let end = now();
        let overlap = |lock: &String| {
            let holds = self.hold(lock, Role::Holder).zip(self.hold(lock, Role::Contender));
            holds.map_or(Duration::ZERO, |(holder, contender)| {
                holder.overlap(contender, end)
            })
        };
        let is_kept = |lock: &&String| {
            self.first_hold(lock).is_some_and(|hold| hold.has_succeeded == Some(true))
                && overlap(lock).is_zero()
        };
        let probes = probes.iter().filter_map(|lock| self.first_hold(lock));
        let mut grants: Vec<_> = probes.map(|hold| hold.start).chain([end]).collect();
        grants.sort_unstable();
        let gaps = grants.windows(2).map(|pair| pair[1] - pair[0]);
        Ok(Outcome {
            overlap: jobs.iter().map(overlap).max().context("no jobs")?,
            holds_kept: jobs.iter().filter(is_kept).count(),
            time_without_grants: gaps.max().context("no free lock was granted")?,
            stuck: jobs.iter().filter(|lock| !self.was_granted(lock, Role::Contender)).count(),
        })
    }

    fn hold(&self, lock: &str, role: Role) -> Option<&Hold> {
        self.holds.get(lock)?.iter().find(|hold| hold.role == role)
    }

    fn first_hold(&self, lock: &str) -> Option<&Hold> {
        self.holds.get(lock)?.iter().min_by_key(|hold| hold.start)
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Outcome {
    /// The longest time for which both processes worked under one lock.
    overlap: Duration,
    /// The locks whose first job ran to its end alone, and returned no error.
    holds_kept: usize,
    /// The longest time in which the contender was granted no free lock.
    time_without_grants: Duration,
    /// The locks that the contender never got.
    stuck: usize,
}

impl Outcome {
    pub fn worst(self, other: Self) -> Self {
        Self {
            overlap: self.overlap.max(other.overlap),
            holds_kept: self.holds_kept.min(other.holds_kept),
            time_without_grants: self.time_without_grants.max(other.time_without_grants),
            stuck: self.stuck.max(other.stuck),
        }
    }

    pub fn is_safe_and_live(&self) -> bool {
        self.overlap.is_zero() && self.stuck == 0
    }
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        // Rounded up, so that only no overlap at all reads as 0.
        let overlap = self.overlap.as_secs_f64().ceil();
        let pause = self.time_without_grants.as_secs_f64();
        write!(f, "{overlap} s, {}, {pause:.1} s", self.holds_kept)?;
        if self.stuck > 0 {
            write!(f, ", {} stuck", self.stuck)?;
        }
        Ok(())
    }
}
