//! Programs whose replica is promoted while the old primary stays alive, and keeps serving its clients.
//!
//! Exclusion, token order and freshness have to hold for every client, on either side.

use std::mem::replace;
use std::sync::Arc;
use std::time::Duration;

use super::generator::duration;
use super::losses;
use super::program::{CLIENTS, Fault, JOB, Program};
use super::world::World;
use crate::epochs::LinkEnd;
use crate::node::Node;
use crate::primary::standing::Chooser;
use crate::protocol::timing::{GATE, MIN_PROMOTION_DELAY};
use crate::{MILLI, one_in, pick, up_to};

pub const PROGRAMS: u64 = 300;

/// The branches that these programs have to reach.
pub const BRANCHES: [&str; 6] = [
    "an old primary serves a call",
    "the authority confirms the primary",
    "a grant does not count",
    "holds fall back",
    "a client leaves an old primary",
    "a reclaim finds no hold",
];

#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Promotion {
    /// From the step until the replica receives nothing more.
    after: Duration,
    /// From then until the promotion. A planned one closes the replica's link at once.
    delay: Duration,
    sides: [Side; CLIENTS],
    /// From the promotion until every client reaches everything again.
    length: Duration,
}

/// What a client reaches during the partition.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Side {
    OldPrimary,
    /// Also the authority.
    NewPrimary,
    Both,
    Nothing,
}

impl Promotion {
    fn random() -> Self {
        let is_planned = one_in(4);
        let side = |_| match is_planned {
            true => Side::Both,
            false => pick(&[
                Side::OldPrimary,
                Side::OldPrimary,
                Side::NewPrimary,
                Side::NewPrimary,
                Side::Both,
                Side::Nothing,
            ]),
        };
        Self {
            after: duration(&[0, 10, 100, 500, 3000]),
            delay: match is_planned {
                true => Duration::ZERO,
                false => MIN_PROMOTION_DELAY + duration(&[0, 0, 4000]),
            },
            sides: std::array::from_fn(side),
            length: duration(&[1000, 12_000, 40_000]),
        }
    }

    /// Returns for how long it can keep a task waiting, apart from the holds that it revives.
    pub fn longest_delay(self) -> Duration {
        self.delay + self.length + 2 * GATE
    }
}

pub fn generate() -> Program {
    let mut program = losses::with_witnesses(|| vec![Fault::Promote(Promotion::random())]);
    program.hosting.replica = Some(pick(&[Chooser::Name, Chooser::Sentinels]));
    if one_in(3) {
        (program.shards, program.faulty_shard) = (2, pick(&[None, Some(0), Some(1)]));
    }
    program
}

impl World {
    pub fn promote(self: &Arc<Self>, promotion: Promotion) {
        // The step can be repeated, but there is only one replica.
        if replace(&mut self.aftermath.lock().unwrap().has_promotion, true) {
            return;
        }
        for node in self.faulty_nodes.clone() {
            self.later(promotion.after, move |world| {
                world.cut_replica_off(node, promotion)
            });
        }
    }

    fn cut_replica_off(self: &Arc<Self>, node: Arc<Node>, promotion: Promotion) {
        let Promotion {
            delay,
            length,
            sides,
            ..
        } = promotion;
        node.end_link(match delay.is_zero() {
            true => LinkEnd::Closed,
            false => LinkEnd::Silent(tokio::time::Instant::now()),
        });
        {
            let mut aftermath = self.aftermath.lock().unwrap();
            aftermath.may_close_gate = true;
            // Only a client that reaches the new primary within the gate restores its records.
            let is_away = |side: &Side| matches!(side, Side::OldPrimary | Side::Nothing);
            aftermath.may_lack_record |= self.is_faulty(JOB) && sides.iter().any(is_away);
        }
        for (client, side) in self.clients.iter().zip(sides) {
            let connection = node.connection(&client.id);
            if matches!(side, Side::NewPrimary | Side::Nothing) {
                node.cut_off(&client.id);
            }
            connection.set_reaches_authority(matches!(side, Side::NewPrimary | Side::Both));
            // A client that reaches everything has to keep its locks, and may see no error.
            if side != Side::Both {
                client.state.update(|state| {
                    state.is_impaired = true;
                    state.begin_outage(promotion.longest_delay());
                });
            }
            let (node, is_far) = (node.clone(), side == Side::NewPrimary);
            let returns_after = if is_far { up_to(2000 * MILLI) } else { length };
            self.after(delay + returns_after + MILLI, move || {
                connection.set_reaches_authority(true);
                if !connection.is_up() {
                    node.move_to_primary(&connection);
                }
            });
        }
        let snapshot = node.snapshot();
        self.later(delay, move |world| {
            world.promote_replica(&node, snapshot);
            // An idle client asks nobody, and so stays until the old primary is demoted.
            for client in &world.clients {
                let (node, connection) = (node.clone(), node.connection(&client.id));
                world.after(length + GATE, move || node.leave_old_primary(&connection));
            }
        });
    }
}
