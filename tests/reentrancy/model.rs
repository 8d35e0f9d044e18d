//! The reference model of one lock. It scans every guard for every answer.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Mode {
    Read,
    Write,
}

pub type GuardId = usize;
pub type OwnerId = usize;
/// The levels from a holder's root down to one level. The first element identifies the holder.
type Lineage = Vec<usize>;

#[derive(Clone, Copy, Debug)]
pub struct Request {
    pub client: usize,
    pub mode: Mode,
    pub owner: Option<OwnerId>,
    /// The guard of the innermost enclosing `with` of this lock and client.
    pub caller: Option<GuardId>,
}

#[derive(Debug)]
struct Guard {
    id: GuardId,
    mode: Mode,
    level: Lineage,
    /// The level that its callees enter below.
    gate: Lineage,
}

#[derive(Debug)]
struct Level {
    lineage: Lineage,
    client: usize,
    owner: Option<OwnerId>,
    /// Below the root: what the owner has entered with, and has not yet released in every client.
    claimed: Option<Mode>,
}

/// What the backend stores.
#[derive(Clone, Copy)]
struct Hold {
    holder: Option<usize>,
    owner: Option<OwnerId>,
    mode: Mode,
}

#[derive(Default, Debug)]
pub struct Model {
    guards: Vec<Guard>,
    levels: Vec<Level>,
    /// The mode and expiry time of each kept hold.
    kept: Vec<(Mode, u64)>,
    last_level: usize,
}

impl Model {
    /// Returns the level that the request joins, or the parent of its new level, or `None` if it
    /// cannot enter now. The parent of a new holder is the empty lineage.
    fn admit(&self, request: Request) -> Option<Lineage> {
        if let Some(level) = self.level_of_owner(request) {
            let lineage = &level.lineage;
            let may_enter = match (request.mode, lineage.len()) {
                (Mode::Read, _) => true,
                (Mode::Write, 1) => self.writes(lineage[0]) || self.backend_admits(request),
                (Mode::Write, _) => self.may_write(lineage, |other| other.starts_with(lineage)),
            };
            return may_enter.then(|| lineage.clone());
        }
        let Some(gate) = request.caller.map(|caller| self.gate(caller)) else {
            return self.backend_admits(request).then(Vec::new);
        };
        let may_enter = match request.mode {
            Mode::Read => self
                .active(gate[0])
                .all(|(other, mode)| mode == Mode::Read || gate.starts_with(other)),
            Mode::Write => self.may_write(&gate, |_| false),
        };
        may_enter.then_some(gate)
    }

    pub fn admits(&self, request: Request) -> bool {
        self.admit(request).is_some()
    }

    pub fn acquire(&mut self, id: GuardId, request: Request) {
        let position = self.admit(request).expect("the request is admitted");
        let is_joining = self.level_of_owner(request).is_some();
        self.add(id, request, position, is_joining);
    }

    /// Starts a holder without asking the backend.
    pub fn resume(&mut self, id: GuardId, request: Request) {
        self.add(id, request, Vec::new(), false);
    }

    fn add(&mut self, id: GuardId, request: Request, mut level: Lineage, is_joining: bool) {
        if !is_joining {
            self.last_level += 1;
            level.push(self.last_level);
            self.levels.push(Level {
                lineage: level.clone(),
                client: request.client,
                owner: request.owner,
                claimed: None,
            });
        }
        let caller = request.caller.map(|caller| self.gate(caller));
        let gate = caller.filter(|gate| gate[0] == level[0] && gate.last() > level.last());
        self.guards.push(Guard {
            id,
            mode: request.mode,
            gate: gate.unwrap_or(level.clone()),
            level,
        });
    }

    pub fn release(&mut self, id: GuardId) {
        self.guards.retain(|guard| guard.id != id);
    }

    pub fn downgrade(&mut self, id: GuardId) {
        let guard = self.guards.iter_mut().find(|guard| guard.id == id);
        guard.unwrap().mode = Mode::Read;
    }

    pub fn keep(&mut self, id: GuardId, until: u64) {
        self.kept.push((self.guard(id).mode, until));
        self.release(id);
    }

    pub fn can_detach(&self, id: GuardId) -> bool {
        let Guard { level, mode, .. } = self.guard(id);
        let is_alone = self.guards.iter().all(|it| it.id == id || it.level[0] != level[0]);
        let conflicts = |hold: &Hold| {
            hold.holder.is_some_and(|holder| holder != level[0])
                && hold.mode.max(*mode) == Mode::Write
        };
        is_alone
            && (*mode == Mode::Write || !self.writes(level[0]))
            && !self.holds().iter().any(conflicts)
    }

    /// Lets time pass: kept holds expire, and owners that have left stop excluding their siblings.
    pub fn settle(&mut self, now: u64) {
        self.kept.retain(|(_, until)| *until > now);
        let guards = &self.guards;
        self.levels
            .retain(|level| guards.iter().any(|it| it.level[0] == level.lineage[0]));
        loop {
            let holds = self.holds();
            let claim = |level: &Level| {
                let owner = level.owner.filter(|_| level.lineage.len() > 1)?;
                let owned = holds.iter().filter(|hold| hold.owner == Some(owner));
                let anywhere = owned.map(|hold| hold.mode).max();
                self.guard_mode(&level.lineage).max(level.claimed.min(anywhere))
            };
            let claims: Vec<_> = self.levels.iter().map(claim).collect();
            if self.levels.iter().map(|level| level.claimed).eq(claims.iter().copied()) {
                return;
            }
            for (level, claimed) in self.levels.iter_mut().zip(claims) {
                level.claimed = claimed;
            }
        }
    }

    /// Returns the strongest mode in which other clients find the lock held.
    pub fn backend_mode(&self) -> Option<Mode> {
        self.holds().iter().map(|hold| hold.mode).max()
    }

    /// Returns whether readers and a writer have separate holds, as after a re-entry's `keep_for`.
    /// The backend then refuses a second hold to the readers.
    pub fn has_readers_beside_a_writer(&self) -> bool {
        let mut roots = self.levels.iter().filter(|level| level.lineage.len() == 1);
        self.backend_mode() == Some(Mode::Write) && roots.any(|root| !self.writes(root.lineage[0]))
    }

    pub fn owner_holds_locally(&self, request: Request) -> bool {
        self.level_of_owner(request).is_some()
    }

    /// Returns whether the request can need a loan that outlasts its guard, because its owner also
    /// holds the lock in another client.
    pub fn may_leave_a_loan(&self, request: Request) -> bool {
        let is_elsewhere = |level: &Level| {
            level.client != request.client
                && level.owner.is_some_and(|owner| Some(owner) == request.owner)
                && self.guard_mode(&level.lineage).is_some()
        };
        (request.caller.is_some() || self.owner_holds_locally(request))
            && self.levels.iter().any(is_elsewhere)
    }

    fn level_of_owner(&self, request: Request) -> Option<&Level> {
        self.levels.iter().find(|level| {
            level.client == request.client
                && level.owner.is_some_and(|owner| Some(owner) == request.owner)
                && (level.lineage.len() == 1 || level.claimed.is_some())
        })
    }

    /// A write needs a writer among its callers, and no other level but those that are `exempt`.
    fn may_write(&self, at: &Lineage, exempt: impl Fn(&Lineage) -> bool) -> bool {
        let levels = || self.active(at[0]);
        let nearest_writer = levels()
            .filter(|(other, mode)| *mode == Mode::Write && at.starts_with(other))
            .count();
        nearest_writer > 0 && levels().all(|(other, _)| at.starts_with(other) || exempt(other))
    }

    fn backend_admits(&self, request: Request) -> bool {
        let holds = self.holds();
        let is_own = |hold: &Hold| hold.owner.is_some() && hold.owner == request.owner;
        holds.iter().all(|hold| hold.mode.max(request.mode) == Mode::Read)
            || holds.iter().all(is_own)
            || holds.iter().any(|hold| is_own(hold) && hold.mode == Mode::Write)
    }

    fn holds(&self) -> Vec<Hold> {
        let kept = self.kept.iter().map(|&(mode, _)| Hold {
            holder: None,
            owner: None,
            mode,
        });
        let held = self.levels.iter().filter_map(|level| {
            let mode = match level.lineage[..] {
                [holder] => self.active(holder).map(|(_, mode)| mode).max(),
                _ => level.owner.and(self.guard_mode(&level.lineage)),
            };
            Some(Hold {
                holder: Some(level.lineage[0]),
                owner: level.owner,
                mode: mode?,
            })
        });
        kept.chain(held).collect()
    }

    fn active(&self, holder: usize) -> impl Iterator<Item = (&Lineage, Mode)> {
        let levels = self.levels.iter().filter(move |level| level.lineage[0] == holder);
        levels.filter_map(|level| {
            let mode = self.guard_mode(&level.lineage).max(level.claimed)?;
            Some((&level.lineage, mode))
        })
    }

    fn writes(&self, holder: usize) -> bool {
        self.active(holder).any(|(_, mode)| mode == Mode::Write)
    }

    fn guard_mode(&self, level: &Lineage) -> Option<Mode> {
        let guards = self.guards.iter().filter(|guard| guard.level == *level);
        guards.map(|guard| guard.mode).max()
    }

    fn gate(&self, caller: GuardId) -> Lineage {
        let Guard { gate, level, .. } = self.guard(caller);
        self.guard_mode(gate).map_or(level, |_| gate).clone()
    }

    fn guard(&self, id: GuardId) -> &Guard {
        self.guards.iter().find(|guard| guard.id == id).unwrap()
    }
}
