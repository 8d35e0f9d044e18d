//! Checks the form of the four guides: a program with its real output, and a short table of
//! failures in which every row has a test.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use super::{prose, read, relative_links, resolve};

const SECTIONS: [&str; 3] = ["How it works", "What happens when", "Mistakes to avoid"];
const MAX_ROWS: usize = 8;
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
            include!(concat!("programs/", stringify!($program), ".rs"));

            #[test]
            fn page_shows_the_program_and_its_output() {
                main().unwrap();
                let output = super::OUTPUTS.lock().unwrap().remove(module_path!());
                let source = include_str!(concat!("programs/", stringify!($program), ".rs"));
                super::Guide { page: $page }.assert_shows(source, &output.expect("some output"));
            }
        })+
    };
}

guides! {
    caching: "caching.md",
    fair_queues: "fair-queues.md",
    reentrancy: "reentrancy.md",
    writing: "writing.md",
}

#[derive(Debug)]
struct Guide {
    page: &'static str,
}

impl Guide {
    fn path(&self) -> PathBuf {
        Path::new("docs").join(self.page)
    }

    fn assert_shows(&self, source: &str, output: &str) {
        let text = read(&self.path());
        let blocks = text.split("```").skip(1).step_by(2);
        let mut blocks = blocks.skip_while(|block| !block.starts_with("rust\n"));
        assert_eq!(blocks.next(), Some(&*format!("rust\n{source}")));
        assert_eq!(blocks.next(), Some(&*format!("text\n{output}")));
    }

    /// Returns the cells of each row under "What happens when".
    fn rows(&self) -> Vec<Vec<String>> {
        let text = prose(&self.path());
        let section = text.split("\n## ").find(|it| it.starts_with("What happens when\n"));
        let mut table = section.unwrap_or_default().lines().filter(|line| line.starts_with('|'));
        let header = table.next();
        assert_eq!(header, Some("| Failure | Result | Remedy |"), "{self:?}");
        let cells = |row: &str| row[1..].split_terminator('|').map(|it| it.trim().into()).collect();
        table.skip(1).map(cells).collect()
    }
}

/// A cell may name a method, an error or a setting. A call or any other expression is code.
fn has_code(cell: &str) -> bool {
    let is_name = |span: &str| span.chars().all(|c| c.is_alphanumeric() || "_:- ".contains(c));
    !cell.split('`').skip(1).step_by(2).all(is_name)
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
fn guides_have_the_same_sections() {
    for guide in GUIDES {
        let text = prose(&guide.path());
        let headings = text.lines().filter_map(|line| line.strip_prefix("## "));
        let common: Vec<_> = headings.filter(|heading| SECTIONS.contains(heading)).collect();
        assert_eq!(common, SECTIONS, "{guide:?}");
    }
}

#[test]
fn tables_of_failures_are_short_and_have_no_code() {
    for guide in GUIDES {
        let rows = guide.rows();
        let count = rows.len();
        assert!((1..=MAX_ROWS).contains(&count), "{guide:?}: {count} rows");
        for row in rows {
            assert_eq!(row.len(), 3, "{guide:?}: {row:?}");
            for cell in &row {
                assert!(!cell.is_empty(), "{guide:?}: an empty cell in {row:?}");
                assert!(!has_code(cell), "{guide:?}: code in {cell:?}");
            }
        }
    }
}

#[test]
fn each_row_has_a_test_and_each_marker_a_row() {
    let mut rows = BTreeSet::new();
    for guide in GUIDES {
        for row in guide.rows() {
            let is_new = rows.insert(format!("{}: {}", guide.page, row[0]));
            assert!(is_new, "{guide:?} has two rows for {:?}", row[0]);
        }
    }
    let marked = BTreeSet::from_iter(marked_rows_under(Path::new("tests")));
    assert!(
        rows == marked,
        "rows that no test names with {MARKER:?}: {:#?}\nmarkers without a row: {:#?}",
        &rows - &marked,
        &marked - &rows
    );
}

#[test]
fn guides_do_not_link_to_the_source() {
    let source = fs::canonicalize("src").unwrap();
    for guide in GUIDES {
        let page = guide.path();
        let mut links = relative_links(&page);
        links.retain(|link| resolve(&page, link).is_some_and(|file| file.starts_with(&source)));
        assert_eq!(links, [""; 0], "{guide:?}: state these rules on the page");
    }
}

#[test]
fn expression_is_code_but_a_name_is_not() {
    assert!(!has_code("Set `Lock::timeout` (see `lockwright ls`)."));
    for cell in ["Use `call(work)`.", "`a` or `lock.await`", "`lease=5s`"] {
        assert!(has_code(cell), "{cell}");
    }
}

#[test]
#[should_panic = "is not on a test"]
fn marker_on_a_helper_is_refused() {
    marked_rows("/// Row of a.md: A job fails\nfn helper() {}\n#[test]\nfn other() {}");
}
