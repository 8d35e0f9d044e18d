//! Reads, writes and compares the table.

use std::fmt;

const INTRODUCTION: &str = "# Costs

What each workload costs on a simulated Redis, in virtual time. A test writes this file. The \
[README](README.md#the-cost-table) explains the columns and has the command.
";

const COLUMNS: [&str; 8] = [
    "Requests",
    "Calls",
    "Reply bytes",
    "Fields read",
    "Loads",
    "Time, ms",
    "Lookup, ms",
    "Failures",
];

/// How far a cell may be from the recorded one, in either direction.
const MARGIN_PERCENT: usize = 5;

/// A cell for each of the [`COLUMNS`].
pub type Cost = [usize; COLUMNS.len()];

#[derive(Clone, PartialEq, Debug)]
pub struct Row {
    pub name: String,
    pub size: String,
    pub cost: Cost,
}

impl Row {
    fn parse(line: &str) -> Option<Self> {
        let mut cells = line.trim_matches('|').split('|').map(str::trim);
        let (name, size) = (cells.next()?.to_owned(), cells.next()?.to_owned());
        let numbers: Vec<_> = cells.map(|cell| cell.parse().ok()).collect::<Option<_>>()?;
        let cost = numbers.try_into().ok()?;
        Some(Self { name, size, cost })
    }

    fn find_in<'a>(&self, rows: &'a [Self]) -> Option<&'a Self> {
        rows.iter().find(|row| row.name == self.name && row.size == self.size)
    }

    fn changes_since(&self, recorded: &Self) -> Vec<String> {
        let cells = COLUMNS.iter().zip(recorded.cost).zip(self.cost);
        cells
            .filter(|((_, old), new)| 100 * old.abs_diff(*new) > MARGIN_PERCENT * old)
            .map(|((column, old), new)| format!("{column} {old} -> {new}"))
            .collect()
    }
}

impl fmt::Display for Row {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(f, "| {:21} | {:>12} |", self.name, self.size)?;
        let mut cells = self.cost.iter().zip(COLUMNS.map(str::len));
        cells.try_for_each(|(cell, width)| write!(f, " {cell:width$} |"))
    }
}

pub fn parse(text: &str) -> Vec<Row> {
    let lines = text.lines().filter(|line| line.starts_with('|')).skip(2);
    lines.map(|line| Row::parse(line).expect(line)).collect()
}

pub fn render(rows: &[Row]) -> String {
    let header = format!(
        "| {:21} | {:>12} | {} |",
        "Workload",
        "Size",
        COLUMNS.join(" | ")
    );
    let alignment = "--:|".repeat(1 + COLUMNS.len());
    let rows: Vec<_> = rows.iter().map(Row::to_string).collect();
    format!(
        "{INTRODUCTION}\n{header}\n|---|{alignment}\n{}\n",
        rows.join("\n")
    )
}

/// Returns a line for each row that is new, gone, or outside the margin.
pub fn differences(recorded: &[Row], measured: &[Row]) -> Vec<String> {
    let describe = |row: &Row, change: &str| format!("{}, {}: {change}", row.name, row.size);
    let changed = measured.iter().filter_map(|row| {
        let Some(recorded) = row.find_in(recorded) else {
            return Some(describe(row, "not recorded"));
        };
        let changes = row.changes_since(recorded);
        (!changes.is_empty()).then(|| describe(row, &changes.join("; ")))
    });
    let gone = recorded.iter().filter(|row| row.find_in(measured).is_none());
    changed.chain(gone.map(|row| describe(row, "no such workload"))).collect()
}

#[test]
fn reports_rows_outside_the_margin() {
    let row = |name: &str, requests| Row {
        name: name.to_owned(),
        size: "1 key".to_owned(),
        cost: [requests, 0, 0, 0, 0, 0, 0, 0],
    };
    let recorded = parse(&render(&["a", "b", "c", "d"].map(|name| row(name, 100))));
    let measured = [row("a", 105), row("b", 106), row("c", 94), row("e", 100)];
    assert_eq!(
        differences(&recorded, &measured),
        [
            "b, 1 key: Requests 100 -> 106",
            "c, 1 key: Requests 100 -> 94",
            "e, 1 key: not recorded",
            "d, 1 key: no such workload",
        ]
    );
}
