//! Visits every reachable state of [`Reports`], for three servers and the placeholder.
//!
//! At each step, any Sentinel may fail or give any reply, and the client may reconnect. That covers
//! every order of failovers, restarts and partitions. Each step must keep every [`Invariant`]. The
//! search is breadth-first, so a failure prints a shortest history.

use std::collections::{HashSet, VecDeque};

use super::*;
use crate::url::HostPort;

#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Invariant {
    /// After [`STABLE_AFTER`] polls, the client uses the server of the majority that it hears.
    JoinsStableMajority,
    /// From then on, no failure or reconnect takes it elsewhere until a Sentinel changes its reply.
    StaysWithoutNews,
    /// With or without a majority, unchanged replies do not move it back and forth.
    ComesToRest,
    /// It moves at once if a Sentinel replaces its primary, with a higher epoch if there are any.
    /// If that Sentinel has failed in between, this holds while there is no majority.
    FollowsFailover,
    /// A majority that lags for fewer than [`STABLE_AFTER`] polls does not undo that move.
    ToleratesLag,
    /// A Sentinel that returns from a failure does not take it away from a majority.
    DistrustsRestart,
    /// Without a majority, it moves only to a higher epoch, and reconnects to no lower one.
    RespectsEpochs,
    /// It has a server to connect to whenever it hears a stable majority.
    CanConnect,
    /// No reply takes it from another server to the placeholder, however many Sentinels name that.
    /// For the other invariants, such a reply is a failure.
    IgnoresPlaceholder,
}

type Server = u16;

/// The server whose host is `0.0.0.0`.
const WILDCARD: Server = 3;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
struct Reply {
    server: Server,
    epoch: Option<u8>,
}

impl Reply {
    const fn new(server: Server, epoch: Option<u8>) -> Self {
        Self { server, epoch }
    }

    fn of(view: &View) -> Self {
        Self::new(server_at(&view.address), view.epoch.map(|it| it as u8))
    }

    fn view(self) -> View {
        let port = self.server;
        let host = if port == WILDCARD { "0.0.0.0" } else { "" }.to_owned();
        View {
            address: Address::Tcp(HostPort { host, port }),
            epoch: self.epoch.map(u64::from),
        }
    }

    fn is_placeholder(self) -> bool {
        self.server == WILDCARD && matches!(self.epoch, None | Some(0))
    }

    fn may_follow(self, other: Self) -> bool {
        self.epoch.zip(other.epoch).is_none_or(|(new, old)| new > old)
    }
}

fn server_at(address: &Address) -> Server {
    match address {
        Address::Tcp(tcp) => tcp.port,
        Address::Unix(_) => unreachable!("Sentinels report TCP addresses"),
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Reply(usize, Reply),
    Fail(usize),
    Reconnect,
    /// Every responding Sentinel repeats its reply [`STABLE_AFTER`] times.
    Wait,
}

/// The test's own record of a Sentinel.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Heard {
    latest: Option<Reply>,
    is_responding: bool,
}

impl Heard {
    fn current(&self) -> Option<Reply> {
        self.latest.filter(|_| self.is_responding)
    }
}

#[derive(Clone)]
struct World {
    reports: Reports,
    heard: Vec<Heard>,
    /// Whether no reply has changed since the client heard a stable majority.
    is_settled: bool,
    moves: usize,
    history: Vec<Step>,
}

/// All that a world's future depends on. Sentinels are interchangeable, so they are sorted.
#[derive(PartialEq, Eq, Hash)]
struct State {
    sentinels: Vec<SentinelState>,
    primary: Option<Reply>,
    deposed: Option<Server>,
    is_settled: bool,
}

#[derive(PartialEq, Eq, PartialOrd, Ord, Hash)]
struct SentinelState {
    heard: Heard,
    standing: u8,
    repeats: u8,
}

impl World {
    fn state(&self) -> State {
        let state = |(&heard, report): (_, &Report)| SentinelState {
            heard,
            standing: report.standing as u8,
            repeats: report.repeats,
        };
        let mut sentinels =
            Vec::from_iter(self.heard.iter().zip(&self.reports.sentinels).map(state));
        sentinels.sort_unstable();
        State {
            sentinels,
            primary: self.primary(),
            deposed: self.reports.deposed.as_ref().map(server_at),
            is_settled: self.is_settled,
        }
    }

    fn primary(&self) -> Option<Reply> {
        self.reports.primary.as_ref().map(Reply::of)
    }

    fn server(&self) -> Option<Server> {
        self.primary().map(|it| it.server)
    }

    fn majority(&self) -> Option<Server> {
        let mut votes = [0; WILDCARD as usize + 1];
        for reply in self.heard.iter().filter_map(Heard::current) {
            votes[usize::from(reply.server)] += 1;
        }
        (0..=WILDCARD).find(|&server| 2 * votes[usize::from(server)] > self.heard.len())
    }

    fn must_ignore(&self, reply: Reply) -> bool {
        reply.is_placeholder() && self.server().is_some_and(|it| it != WILDCARD)
    }

    fn reply(&mut self, sentinel: usize, reply: Reply) {
        let counts = !self.must_ignore(reply);
        let heard = &mut self.heard[sentinel];
        heard.is_responding = counts;
        if counts {
            self.is_settled &= heard.latest == Some(reply);
            heard.latest = Some(reply);
        }
        let server = self.server();
        self.reports.record(sentinel, Ok(reply.view()));
        assert_eq!(self.reports.must_move(), self.server() != server);
        if self.reports.must_move() {
            self.reports.choose();
            self.moves += 1;
        }
    }

    fn poll(&mut self, times: u8) {
        for sentinel in (0..self.heard.len()).cycle().take(self.heard.len() * usize::from(times)) {
            if let Some(reply) = self.heard[sentinel].current() {
                self.reply(sentinel, reply);
            }
        }
    }

    fn after_polls(&self, times: u8) -> Self {
        let mut later = self.clone();
        later.poll(times);
        later
    }
}

/// How Sentinels repeat an unchanged reply.
#[derive(Clone, Copy, PartialEq)]
enum Polls {
    /// One at a time, in any order.
    Interleaved,
    /// Only in [`Step::Wait`], which leaves far fewer states.
    Together,
}

struct Search {
    replies: &'static [Reply],
    polls: Polls,
    checked: HashSet<Invariant>,
}

impl Search {
    fn run(sentinels: usize, replies: &'static [Reply], polls: Polls) {
        let mut search = Self {
            replies,
            polls,
            checked: HashSet::new(),
        };
        let start = World {
            reports: Reports::new(sentinels),
            heard: vec![Heard::default(); sentinels],
            is_settled: false,
            moves: 0,
            history: Vec::new(),
        };
        let mut seen = HashSet::from([start.state()]);
        let mut queue = VecDeque::from([start]);
        while let Some(world) = queue.pop_front() {
            for step in search.steps(&world) {
                let next = search.take(&world, step);
                if seen.insert(next.state()) {
                    queue.push_back(next);
                }
            }
        }
        println!("{} states", seen.len());
        let has_epochs = replies.iter().any(|it| it.epoch.is_some());
        let has_placeholder = replies.iter().any(|it| it.is_placeholder());
        let checked = search.checked;
        assert_eq!(
            checked.len(),
            7 + usize::from(has_epochs) + usize::from(has_placeholder),
            "only {checked:?} ever applied"
        );
    }

    fn steps(&self, world: &World) -> Vec<Step> {
        let mut steps = vec![Step::Reconnect, Step::Wait];
        for (sentinel, heard) in world.heard.iter().enumerate() {
            steps.push(Step::Fail(sentinel));
            for &reply in self.replies {
                if self.polls == Polls::Interleaved || heard.current() != Some(reply) {
                    steps.push(Step::Reply(sentinel, reply));
                }
            }
        }
        steps
    }

    fn take(&mut self, before: &World, step: Step) -> World {
        let mut after = before.clone();
        after.history.push(step);
        match step {
            Step::Reply(sentinel, reply) => {
                after.reply(sentinel, reply);
                self.check_reply(before, &after, before.heard[sentinel], reply);
            }
            Step::Fail(sentinel) => {
                after.heard[sentinel].is_responding = false;
                after.reports.record(sentinel, Err(BackendError::transient("")));
            }
            Step::Reconnect => drop(after.reports.choose()),
            Step::Wait => {
                after.poll(STABLE_AFTER);
                self.check_wait(&after);
                after.is_settled |= after.majority().is_some() && after.server().is_some();
            }
        }
        self.check_move(before, &after);
        after
    }

    fn check_reply(&mut self, before: &World, after: &World, heard: Heard, reply: Reply) {
        let Some(primary) = before.primary().filter(|it| it.server != reply.server) else {
            return;
        };
        if before.must_ignore(reply) {
            let has_stayed = after.primary() == Some(primary);
            return self.check(Invariant::IgnoresPlaceholder, after, has_stayed);
        }
        let is_outvoted = after.majority() == Some(primary.server);
        if is_outvoted && !heard.is_responding {
            self.check(
                Invariant::DistrustsRestart,
                after,
                after.moves == before.moves,
            );
        }
        let is_replaced = |it: Reply| it.server == primary.server && reply.may_follow(it);
        let is_failover = heard.latest.is_some_and(is_replaced) && reply.may_follow(primary);
        if is_failover && (heard.is_responding || after.majority().is_none()) {
            self.check(
                Invariant::FollowsFailover,
                after,
                after.server() == Some(reply.server),
            );
            let lags = |it: Reply| it.server != primary.server || reply.may_follow(it);
            if is_outvoted && after.heard.iter().filter_map(Heard::current).all(lags) {
                let later = after.after_polls(STABLE_AFTER - 1);
                self.check(
                    Invariant::ToleratesLag,
                    after,
                    later.server() != before.server(),
                );
            }
        }
    }

    fn check_wait(&mut self, after: &World) {
        self.check(
            Invariant::ComesToRest,
            after,
            after.after_polls(1).moves == after.moves,
        );
        if let Some(majority) = after.majority() {
            let has_joined = after.server().is_none_or(|it| it == majority);
            self.check(Invariant::JoinsStableMajority, after, has_joined);
            self.check(
                Invariant::CanConnect,
                after,
                after.reports.candidate().is_some(),
            );
        }
    }

    fn check_move(&mut self, before: &World, after: &World) {
        let (Some(old), Some(new)) = (before.primary(), after.primary()) else {
            return;
        };
        if after.moves != before.moves && before.must_ignore(new) {
            self.check(Invariant::IgnoresPlaceholder, after, false);
        }
        if before.is_settled && after.is_settled {
            self.check(Invariant::StaysWithoutNews, after, new.server == old.server);
        }
        if new.server != old.server
            && after.majority() != Some(new.server)
            && let (Some(old), Some(new)) = (old.epoch, new.epoch)
        {
            let is_reconnect = after.moves == before.moves;
            self.check(
                Invariant::RespectsEpochs,
                after,
                new > old || is_reconnect && new == old,
            );
        }
    }

    fn check(&mut self, invariant: Invariant, world: &World, holds: bool) {
        assert!(holds, "{invariant:?} is violated by {:?}", world.history);
        self.checked.insert(invariant);
    }
}

const ADDRESSES: &[Reply] = &[
    Reply::new(0, None),
    Reply::new(1, None),
    Reply::new(2, None),
];
/// The first primary, its successor, and a stray.
const EPOCHS: &[Reply] = &[
    Reply::new(0, Some(0)),
    Reply::new(1, Some(1)),
    Reply::new(2, Some(0)),
];
/// Also a failover back to the first primary, and a Sentinel that hides its epoch.
const MIXED: &[Reply] = &[
    EPOCHS[0],
    EPOCHS[1],
    EPOCHS[2],
    Reply::new(0, Some(2)),
    ADDRESSES[1],
];
const ADDRESSES_AND_PLACEHOLDER: &[Reply] =
    &[ADDRESSES[0], ADDRESSES[1], Reply::new(WILDCARD, None)];
const EPOCHS_AND_PLACEHOLDER: &[Reply] = &[EPOCHS[0], EPOCHS[1], Reply::new(WILDCARD, Some(0))];

#[test]
fn three_sentinels_without_epochs() {
    Search::run(3, ADDRESSES, Polls::Together);
}

#[test]
fn three_sentinels_with_epochs() {
    Search::run(3, EPOCHS, Polls::Together);
}

#[test]
fn three_sentinels_with_a_placeholder() {
    Search::run(3, ADDRESSES_AND_PLACEHOLDER, Polls::Together);
    Search::run(3, EPOCHS_AND_PLACEHOLDER, Polls::Together);
}

#[test]
fn five_sentinels_and_two_servers() {
    Search::run(5, &ADDRESSES[..2], Polls::Together);
}

#[test]
#[ignore = "long: run by scripts/nightly services"]
fn three_sentinels_nightly() {
    Search::run(3, ADDRESSES, Polls::Interleaved);
    Search::run(3, EPOCHS, Polls::Interleaved);
    Search::run(3, MIXED, Polls::Together);
}

#[test]
#[ignore = "long: run by scripts/nightly services"]
fn three_sentinels_with_a_placeholder_nightly() {
    Search::run(3, ADDRESSES_AND_PLACEHOLDER, Polls::Interleaved);
    Search::run(3, EPOCHS_AND_PLACEHOLDER, Polls::Interleaved);
}

#[test]
#[ignore = "long: run by scripts/nightly services"]
fn five_sentinels_nightly() {
    Search::run(5, ADDRESSES, Polls::Together);
    Search::run(5, EPOCHS, Polls::Together);
}
