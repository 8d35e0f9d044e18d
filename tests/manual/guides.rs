//! Each guide shows the real output of its first program, and each row of its table of failures
//! has a test.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::sync::Mutex;

use crate::pages::{in_repository, prose, read};

/// Starts the line of a test's doc comment that names its row, as `PAGE.md: FIRST CELL`.
const MARKER: &str = "/// Row of ";

/// What each program has printed, by the path of its module.
static OUTPUTS: Mutex<BTreeMap<&str, String>> = Mutex::new(BTreeMap::new());

/// Replaces the standard macro in the programs, which can print from any thread.
macro_rules! println {
    ($($arguments:tt)+) => {{
        let line = format!($($arguments)+) + "\n";
        super::OUTPUTS.lock().unwrap().entry(module_path!()).or_default().push_str(&line);
    }};
}

macro_rules! guides {
    ($($program:ident: $page:literal,)+) => {
        const GUIDES: &[Guide] = &[$(Guide { page: $page }),+];

        $(mod $program {
            extracted!($page, first_program);

            #[test]
            fn page_shows_the_program_and_its_output() {
                main().unwrap();
                let output = super::OUTPUTS.lock().unwrap().remove(module_path!());
                super::Guide { page: $page }.assert_shows_output(&output.expect("some output"));
            }
        })+
    };
}

guides! {
    caching: "docs/caching.md",
    fair_queues: "docs/fair-queues.md",
    reentrancy: "docs/reentrancy.md",
    scheduled_jobs: "docs/scheduled-jobs.md",
    writing: "docs/writing.md",
}

#[derive(Debug)]
struct Guide {
    page: &'static str,
}

impl Guide {
    fn assert_shows_output(&self, output: &str) {
        let text = read(self.page);
        let blocks = text.split("```").skip(1).step_by(2);
        let after_program = blocks.skip_while(|block| !block.starts_with("rust\n")).nth(1);
        assert_eq!(after_program, Some(&*format!("text\n{output}")));
    }

    /// Returns the first cell of each row under "What happens when".
    fn failures(&self) -> Vec<String> {
        let text = prose(self.page);
        let section = text.split("\n## ").find(|it| it.starts_with("What happens when\n"));
        let mut table = section.unwrap_or_default().lines().filter(|line| line.starts_with('|'));
        let header = table.next();
        assert_eq!(header, Some("| Failure | Result | Remedy |"), "{self:?}");
        table
            .skip(1)
            .map(|row| row.split('|').nth(1).expect("a cell").trim().into())
            .collect()
    }
}

/// Returns the rows that the tests in `source` name.
fn marked_rows(source: &str) -> Vec<String> {
    let mut rows = Vec::new();
    let mut lines = source.lines().map(str::trim);
    while let Some(row) = lines.find_map(|line| line.strip_prefix(MARKER)) {
        let mut header = lines.clone().take_while(|line| line.starts_with(['/', '#']));
        let is_test = header.any(|line| line == "#[test]" || line.starts_with("#[tokio::test"));
        assert!(is_test, "the marker of {row:?} is not on a test");
        rows.push(row.to_owned());
    }
    rows
}

fn marked_rows_under(path: &Path) -> Vec<String> {
    if path.is_dir() && !path.ends_with("target") {
        let entries = fs::read_dir(path).unwrap();
        entries.flat_map(|entry| marked_rows_under(&entry.unwrap().path())).collect()
    } else if path.extension().is_some_and(|found| found == "rs") {
        marked_rows(&read(path))
    } else {
        Vec::new()
    }
}

#[test]
fn each_row_has_a_test_and_each_marker_a_row() {
    let mut rows = BTreeSet::new();
    // That page has a table too, but no program.
    let by_hand = Guide {
        page: "docs/writing-by-hand.md",
    };
    for guide in GUIDES.iter().chain([&by_hand]) {
        let page = guide.page.trim_start_matches("docs/");
        for failure in guide.failures() {
            let is_new = rows.insert(format!("{page}: {failure}"));
            assert!(is_new, "{guide:?} has two rows for {failure:?}");
        }
    }
    let marked = BTreeSet::from_iter(marked_rows_under(&in_repository("tests")));
    assert!(
        rows == marked,
        "rows that no test names with {MARKER:?}: {:#?}\nmarkers without a row: {:#?}",
        &rows - &marked,
        &marked - &rows
    );
}

#[test]
#[should_panic = "is not on a test"]
fn marker_on_a_helper_is_refused() {
    marked_rows("/// Row of a.md: A job fails\nfn helper() {}\n#[test]\nfn other() {}");
}
