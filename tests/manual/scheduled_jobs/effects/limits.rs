//! The effects that the manual admits, read from its table "Faults during a job".

use super::forms::{Form, Shape};
use super::invoices::{BEFORE_FAULT, Effects};
use super::scenario::Fault;

fn cell(shape: Shape, fault: Fault) -> &'static str {
    let row = match fault {
        Fault::SlowLink | Fault::LostRequest | Fault::LostReply => return "Finishes", // the manual admits no limit
        Fault::DroppedCaller => "The caller is dropped",
        Fault::Stop => "the host stops",
        Fault::StopDuringSlowWrite => "has outlasted `close`",
        Fault::Crash | Fault::Kill => "The host crashes",
        Fault::FailedWrite(_) => "A write fails, panics or reaches its limit",
        Fault::HungWrite => "A write hangs",
        Fault::Restart => "Redis restarts without data",
        Fault::CutOff => "the host is cut off for a lease",
        Fault::MaxHold => "`max_hold` passes",
        Fault::Outage => "No host reaches the backend",
    };
    let column = match shape {
        Shape::OneWrite => "One write",
        Shape::ShortJob => "A short scheduled job",
        Shape::LongJob => "A long job",
    };
    let page = include_str!("../../../../docs/queue-reference.md");
    let (_, table) = page.split_once("## Faults during a job").expect("the heading");
    let cells = |text| table.lines().find(|line| line.contains(text)).expect(text).split('|');
    let mut columns = cells(column).zip(cells(row));
    let (_, cell) = columns.find(|(title, _)| title.trim() == column).expect(column);
    cell.trim()
}

pub fn admitted(form: &Form, fault: Fault) -> Effects {
    let cell = cell(form.shape, fault);
    let before_fault = BEFORE_FAULT.min(form.size() - 1);
    let taken_over = Effects {
        by_first_host: before_fault + 1,
        has_second_run: true,
        ..Effects::default()
    };
    let unfinished = cell.strip_suffix(", and stays unfinished");
    let effects = match unfinished.unwrap_or(cell) {
        "Finishes" | "Keeps the lock" => Effects {
            by_first_host: form.size(),
            // Without a slot, the second host has its turn, and finds nothing to do.
            has_second_run: !form.is_scheduled && fault != Fault::Outage,
            ..Effects::default()
        },
        "Ends between writes" => taken_over,
        "Overlaps" | "Overlaps for one write" => Effects {
            overlapping: 1,
            repeated: 1,
            ..taken_over
        },
        "Is cut short" => Effects {
            by_first_host: before_fault,
            cut_short: 1,
            repeated: 1,
            ..taken_over
        },
        other => panic!("unknown outcome {other:?}"),
    };
    match unfinished {
        Some(_) => Effects {
            missing: form.size() - effects.by_first_host,
            repeated: 0,
            has_second_run: false,
            ..effects
        },
        None => effects,
    }
}
