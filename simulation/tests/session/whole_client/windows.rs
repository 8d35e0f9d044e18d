//! Faults that matter only within one round trip, which a sample of random programs would miss.
//! Each test moves its fault through the whole operation, a millisecond at a time.

use super::generator::{in_order, sleep_for, write};
use super::program::{Action, Fault, Form, Lookup, Mode, Program, Step, Task};
use super::run::run;
use crate::{MILLI, SECOND};

/// Runs one task in each client.
fn assert_passes(tasks: Vec<Vec<Step>>) {
    let tasks = tasks.into_iter().enumerate();
    let tasks = tasks.map(|(client, steps)| Task { client, steps }).collect();
    let program = Program::new(Mode::Nesting, 6 * SECOND, tasks);
    if let Err(violation) = run(0, &program) {
        panic!("{violation:?}\n{program}");
    }
}

#[test]
fn lookup_is_parked_at_any_point_behind_a_writer() {
    for millis in 0..60 {
        let lookup = Action::Lookup(Lookup::new("c:x", Form::GetWith));
        let park = Action::Fault(Fault::ParkAfter(millis * MILLI));
        assert_passes(vec![
            vec![
                write("c:x", vec![sleep_for(20)]),
                sleep_for(100),
                write("c:x", vec![]),
            ],
            vec![sleep_for(5), Step::new(park, [Step::new(lookup, [])])],
        ]);
    }
}

#[test]
fn client_is_cut_off_at_any_point_of_call_once() {
    for millis in 0..30 {
        let once = Action::Once {
            slot: 1,
            timeout: Some(SECOND),
        };
        let partition = Step::new(Action::Fault(Fault::Partition(20 * SECOND)), []);
        let branches = [
            Step::new(once, []),
            in_order([sleep_for(millis), partition]),
        ];
        assert_passes(vec![vec![Step::new(Action::Join, branches)]]);
    }
}
