//! What a guard owns for one name, and how re-entries share it.
//!
//! A lock that can be re-entered is a tree of reference-counted [`Level`]s. The root owns the claim
//! and each nested level keeps its parent alive, so the lock is released with its last guard, in
//! whatever order the guards are dropped.
//!
//! Every exclusive level has a *gate*: an in-process read/write lock for its direct children. A
//! callee finds the gate free and re-enters at once, while two sibling futures contend for it.

use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::engine::lease::hold::Hold;
use crate::engine::lease::hold_view::HoldView;
use crate::engine::local::claim::Claim;
use crate::engine::local::queue::Permit;
use crate::error::{LockError, Lost};
use crate::protocol::Kind;
use crate::sync::MutexExt;

/// The most permits that a tokio semaphore has on 32-bit targets.
const GATE_PERMITS: u32 = u32::MAX >> 3;

pub enum GuardPart {
    /// No other guard can re-enter the lock.
    Direct(Claim),
    Reentrant(Arc<Level>),
}

pub struct Level {
    pub view: HoldView,
    pub kind: Kind,
    gate: OnceLock<Arc<Semaphore>>,
    source: Source,
}

enum Source {
    Root(Claim),
    Nested {
        gate_permit: Mutex<Option<OwnedSemaphorePermit>>,
        parent: Arc<Level>,
    },
}

impl GuardPart {
    pub(in crate::engine) fn from_permit(permit: impl Into<Arc<Permit>>) -> Self {
        Self::Direct(Claim::Permit(permit.into()))
    }

    pub fn view(&self) -> &HoldView {
        match self {
            Self::Direct(claim) => &claim.hold().view,
            Self::Reentrant(level) => &level.view,
        }
    }

    /// Returns the kind that the guard requested, which can differ from its ticket's.
    pub fn kind(&self) -> Kind {
        self.level()
            .map_or(self.view().ticket.request.kind, |level| level.kind)
    }

    pub fn level(&self) -> Option<&Arc<Level>> {
        match self {
            Self::Direct(_) => None,
            Self::Reentrant(level) => Some(level),
        }
    }

    /// Returns whether this is a re-entry below another level.
    pub fn is_nested(&self) -> bool {
        self.level()
            .is_some_and(|level| matches!(level.source, Source::Nested { .. }))
    }

    pub fn hold(&self) -> &Hold {
        match self {
            Self::Direct(claim) => claim.hold(),
            Self::Reentrant(level) => level.hold(),
        }
    }

    pub fn into_level(self) -> Arc<Level> {
        match self {
            Self::Direct(claim) => Arc::new(Level {
                kind: claim.ticket().request.kind,
                view: claim.hold().view.clone(),
                gate: OnceLock::new(),
                source: Source::Root(claim),
            }),
            Self::Reentrant(level) => level,
        }
    }

    /// Leaves the hold to other guards or tasks of this client, or returns it if it must be released.
    pub fn hand_off(self) -> Result<Option<Hold>, Lost> {
        let mut level = match self {
            Self::Direct(claim) => return claim.hand_off(),
            Self::Reentrant(level) => level,
        };
        // Only the last guard would learn of the loss from the release.
        if !level.view.is_held() {
            return Err(Lost);
        }
        loop {
            match Arc::into_inner(level).map(|level| level.source) {
                Some(Source::Root(claim)) => return claim.hand_off(),
                Some(Source::Nested { parent, .. }) => level = parent,
                None => return Ok(None),
            }
        }
    }

    /// Rules out further re-entry. Returns `None` if another guard has already re-entered.
    pub fn into_direct(self) -> Option<Self> {
        self.try_into_claim().ok().map(Self::Direct)
    }

    /// Returns the claim if this is the last guard that shares it, and otherwise a shared level.
    fn try_into_claim(self) -> Result<Claim, Arc<Level>> {
        let mut level = self.into_level();
        loop {
            match Arc::try_unwrap(level)?.source {
                Source::Root(claim) => return Ok(claim),
                Source::Nested { parent, .. } => level = parent,
            }
        }
    }

    /// Creates or extends a kept hold. The caller commits a new one with [`Hold::disown`].
    pub async fn keep(self, duration: Duration) -> Result<Option<Claim>, LockError> {
        let kind = self.kind();
        match self.try_into_claim() {
            Ok(claim) => claim.keep(duration).await.map(Some),
            Err(shared) => Ok(shared
                .hold()
                .keep_copy(kind, duration)
                .await?
                .map(Claim::dedicated)),
        }
    }

    /// Lets sibling readers through the gate, unless this level is shared or has a deadline.
    pub fn downgrade_nested(&mut self) {
        if let Self::Reentrant(level) = self
            && let Some(level) = Arc::get_mut(level)
            && let Source::Nested { gate_permit, .. } = &level.source
            && let Some(permit) = &mut *gate_permit.lock_unpoisoned()
        {
            drop(permit.split(GATE_PERMITS as usize - 1));
            level.kind = Kind::Read;
        }
    }

    /// Acquires a read lock while this write lock is still held.
    pub async fn add_read(&self) -> Result<Self, LockError> {
        let ticket = &self.view().ticket;
        // A local writer must not inherit the write lock beside the new reader.
        ticket.disable_handoff();
        let mut read = self.hold().duplicate(Kind::Read).await?;
        read.view.token = self.view().current_token();
        if let Some(limit) = ticket.until_deadline() {
            read.limit_to(limit);
        }
        Ok(Self::Direct(Claim::dedicated(read)))
    }
}

impl Level {
    /// Re-enters if no sibling is in the way.
    pub(in crate::engine) fn try_enter(
        self: &Arc<Self>,
        kind: Kind,
        max_hold: Option<Duration>,
    ) -> Option<GuardPart> {
        let permit = self
            .gate()
            .try_acquire_many_owned(gate_permits(kind))
            .ok()?;
        Some(self.nest(kind, max_hold, Some(permit)))
    }

    /// Re-enters after the siblings that came first.
    pub(in crate::engine) async fn enter(
        self: &Arc<Self>,
        kind: Kind,
        max_hold: Option<Duration>,
    ) -> GuardPart {
        let permit = self
            .gate()
            .acquire_many_owned(gate_permits(kind))
            .await
            .expect("the gate is never closed");
        self.nest(kind, max_hold, Some(permit))
    }

    /// Re-enters without excluding siblings, as an owner does.
    pub(in crate::engine) fn share(self: Arc<Self>, max_hold: Option<Duration>) -> GuardPart {
        match max_hold {
            None => GuardPart::Reentrant(self),
            Some(_) => self.nest(self.kind, max_hold, None),
        }
    }

    fn nest(
        self: &Arc<Self>,
        kind: Kind,
        max_hold: Option<Duration>,
        gate_permit: Option<OwnedSemaphorePermit>,
    ) -> GuardPart {
        let mut view = self.view.clone();
        let own_deadline = max_hold.and_then(|limit| view.ticket.now().checked_add(limit));
        view.deadline = view.deadline.into_iter().chain(own_deadline).min();
        let level = Arc::new(Self {
            view,
            kind,
            gate: OnceLock::new(),
            source: Source::Nested {
                gate_permit: Mutex::new(gate_permit),
                parent: self.clone(),
            },
        });
        if own_deadline.is_some() {
            level.open_gate_when_lost();
        }
        GuardPart::Reentrant(level)
    }

    /// Keeps a hung guard from blocking its siblings past its deadline.
    fn open_gate_when_lost(self: &Arc<Self>) {
        let (level, view) = (Arc::downgrade(self), self.view.clone());
        self.hold().session.runtime.spawn(async move {
            view.lost().await;
            if let Some(level) = level.upgrade()
                && let Source::Nested { gate_permit, .. } = &level.source
            {
                gate_permit.lock_unpoisoned().take();
            }
        });
    }

    fn gate(&self) -> Arc<Semaphore> {
        self.gate
            .get_or_init(|| Arc::new(Semaphore::new(GATE_PERMITS as usize)))
            .clone()
    }

    fn hold(&self) -> &Hold {
        match &self.source {
            Source::Root(claim) => claim.hold(),
            Source::Nested { parent, .. } => parent.hold(),
        }
    }
}

fn gate_permits(kind: Kind) -> u32 {
    if kind == Kind::Read { 1 } else { GATE_PERMITS }
}
