//! The table of holders and waiters that `ls` and `release` print.

use std::collections::{BTreeMap, HashSet};

use lockwright::TicketInfo;

use crate::analysis::{Analysis, Deadlock, Report, Status};
use crate::batches::{self, Batch};
use crate::caches::{self, Group};
use crate::output::{self, Format};
use crate::{duration, holders};

const HEADER: [&str; 6] = ["LOCK", "CLIENT", "STATE", "DURATION", "LEASE", "STATUS"];

/// A longer cell shifts the rest of its row, instead of widening the column. It is not truncated,
/// because `release` needs the exact name.
const MAX_COLUMN_WIDTH: usize = 60;

type Row = [String; HEADER.len()];

/// Whether the locks of a [`Batch`] share their rows.
#[derive(Clone, Copy)]
pub enum Batches {
    Folded,
    Listed,
}

#[derive(Clone, Copy)]
enum Role {
    Holder,
    Waiter,
}

pub fn print(analysis: &Analysis, format: Format, batches: Batches) {
    match format {
        Format::Text => output::stdout(&render(analysis, batches)),
        Format::Json => output::json(&analysis.reports),
    }
}

/// Renders one row per holder, waiter and cache, and then explains each deadlock.
pub fn render(analysis: &Analysis, batches: Batches) -> String {
    let grouped = caches::group(&analysis.reports);
    let batches = match batches {
        Batches::Folded => batches::find(&grouped.locks),
        Batches::Listed => Vec::new(),
    };
    let folded: HashSet<_> =
        batches.iter().flat_map(|it| &it.locks).map(|it| &it.lock.name).collect();
    let listed = grouped.locks.iter().filter(|report| !folded.contains(&report.lock.name));
    let rows = listed.flat_map(|report| lock_rows(report));
    let rows = rows.chain(batches.iter().flat_map(batch_rows));
    let table = align(HEADER, rows.chain(grouped.groups.iter().map(group_row)));
    table + &analysis.deadlocks.iter().map(explain).collect::<String>()
}

/// Shows no status, because one lock alone cannot tell a stall from a deadlock or a scheduled job.
pub fn render_lock(report: &Report) -> String {
    let without_status = |mut row: Row| {
        let [.., status] = &mut row;
        status.clear();
        row
    };
    align(HEADER, lock_rows(report).map(without_status))
}

/// Pads the cells into columns. The last one has no heading if it is empty.
pub fn align<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let mut rows: Vec<_> = rows.collect();
    let mut header = header.map(str::to_owned);
    if rows.iter().all(|row| row[N - 1].is_empty()) {
        header[N - 1].clear();
    }
    rows.insert(0, header);

    let mut widths = [0; N];
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            if let length @ ..=MAX_COLUMN_WIDTH = cell.chars().count() {
                *width = length.max(*width);
            }
        }
    }
    let align = |row: &[String; N]| {
        let cells = row.iter().zip(widths).map(|(cell, width)| format!("{cell:width$}  "));
        cells.collect::<String>().trim_end().to_owned() + "\n"
    };
    rows.iter().map(align).collect()
}

fn lock_rows(report: &Report) -> impl Iterator<Item = Row> {
    let holds = report.lock.holders.iter().map(|it| row(report, it, Role::Holder));
    let pause = report.lock.is_paused.then(|| {
        let mut row = Row::default();
        row[0] = output::escape_controls(&report.lock.name);
        row[2] = "paused".to_owned();
        row
    });
    pause
        .into_iter()
        .chain(holds)
        .chain(report.lock.waiters.iter().map(|it| row(report, it, Role::Waiter)))
}

fn row(report: &Report, ticket: &TicketInfo, role: Role) -> Row {
    let lock = &report.lock;
    let state = match role {
        Role::Holder => "holds",
        Role::Waiter => "waits",
    };
    let state = if caches::cache_of(lock, ticket).is_some() {
        format!("{state} (cache)")
    } else if ticket.is_read {
        format!("{state} (read)")
    } else if lock.permits == 1 {
        state.to_owned()
    } else {
        format!("{state} {} of {}", ticket.permits, lock.permits)
    };
    let status = match role {
        Role::Holder if report.has_standbys => "running",
        Role::Waiter if report.has_standbys => "standby",
        _ => describe_status(report.status),
    };
    [
        output::escape_controls(&lock.name),
        holders::describe(ticket),
        state,
        duration::format(ticket.since.elapsed().unwrap_or_default()),
        ticket.left.map(duration::format).unwrap_or_default(),
        status.to_owned(),
    ]
}

fn describe_status(status: Option<Status>) -> &'static str {
    match status {
        Some(Status::Deadlock) => "deadlock",
        Some(Status::Unresponsive) => "holder unresponsive",
        Some(Status::Stalled) => "stalled",
        None => "",
    }
}

/// Returns a row for the holder, and one for each client that waits. A row shows the longest
/// duration and the shortest lease of its tickets.
fn batch_rows(batch: &Batch) -> Vec<Row> {
    let row = |client: String, state: String, tickets: &[&TicketInfo]| {
        let durations = tickets.iter().filter_map(|it| it.since.elapsed().ok());
        let lease = tickets.iter().filter_map(|it| it.left).min();
        [
            output::escape_controls(&batch.pattern),
            client,
            state,
            duration::format(durations.max().unwrap_or_default()),
            lease.map(duration::format).unwrap_or_default(),
            describe_status(batch.status()).to_owned(),
        ]
    };
    let holds: Vec<_> = batch.holders().collect();
    let state = format!("holds {} locks", holds.len());
    let mut rows = vec![row(holders::describe(holds[0]), state, &holds)];

    let mut waits = BTreeMap::<_, Vec<_>>::new();
    for waiter in batch.waiters() {
        waits.entry(&waiter.client).or_default().push(waiter);
    }
    for (client, tickets) in waits {
        let state = format!("waits for {} locks", batch.locks.len());
        rows.push(row(holders::name_in(client), state, &tickets));
    }
    rows
}

fn group_row(group: &Group) -> Row {
    let clients = match Vec::from_iter(group.clients.keys())[..] {
        [only] => holders::name_in(only),
        ref several => format!("{} clients", several.len()),
    };
    let verb = if group.is_cache { "caches" } else { "reads" };
    let noun = if group.keys == 1 { "key" } else { "keys" };
    [
        output::escape_controls(&group.pattern),
        clients,
        format!("{verb} {} {noun}", group.keys),
        String::new(),
        String::new(),
        String::new(),
    ]
}

fn explain(deadlock: &Deadlock) -> String {
    let mut text = "\nDeadlock:\n".to_owned();
    for step in &deadlock.cycle {
        let (holder, holds) = (holders::describe(&step.holder), &step.holds);
        let line = format!(
            "  {holder} holds {holds:?} and waits for {:?}",
            step.waits_for
        );
        text += &(output::escape_controls(&line) + "\n");
    }
    text
}
