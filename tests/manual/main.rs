//! Checks the Markdown files: links resolve, also in the packaged crate, Rust code is compiled as
//! doctests, and history stays on its own pages.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

#[cfg(all(feature = "cli", feature = "postgres"))]
#[path = "docs/caching/mod.rs"]
mod caching;
#[path = "docs/call_chains.rs"]
mod call_chains;
#[cfg(all(feature = "cli", feature = "postgres"))]
#[path = "docs/fair_queues/mod.rs"]
mod fair_queues;
#[path = "docs/guides.rs"]
mod guides;
#[path = "docs/migrating/mod.rs"]
mod migrating;
#[cfg(all(feature = "cli", feature = "postgres"))]
#[path = "docs/reentrancy/mod.rs"]
mod reentrancy;
#[path = "docs/traps.rs"]
mod traps;
#[cfg(all(feature = "cli", feature = "postgres"))] // `cli` provides axum
#[path = "docs/web_services/mod.rs"]
mod web_services;
#[cfg(all(feature = "cli", feature = "postgres"))]
#[path = "docs/writing/mod.rs"]
mod writing;

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn files(directory: &str, extension: &str) -> Vec<PathBuf> {
    fs::read_dir(directory)
        .expect(directory)
        .map(|entry| entry.expect(directory).path())
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .collect()
}

fn manual_pages() -> Vec<PathBuf> {
    [files("docs", "md"), files("docs/backends", "md")].concat()
}

/// Returns a page without its fenced code blocks.
fn prose(page: &Path) -> String {
    read(page).split("```").step_by(2).collect()
}

/// Returns the anchors that GitHub generates for a page's headings.
fn anchors(page: &Path) -> Vec<String> {
    let anchor = |heading: &str| {
        let mut title = heading.trim_start_matches(['#', ' ']).to_lowercase();
        title.retain(|c| c.is_alphanumeric() || " -_".contains(c));
        title.replace(' ', "-")
    };
    prose(page).lines().filter(|line| line.starts_with('#')).map(anchor).collect()
}

fn all_pages() -> Vec<PathBuf> {
    let others = [
        ".",
        "benches",
        "examples",
        "lua",
        "sql",
        "sql/mysql",
        "sql/statements",
        "simulation",
    ]
    .map(|folder| files(folder, "md"));
    [manual_pages(), others.concat()].concat()
}

/// Returns the destinations of a page's inline links and link definitions, except for URLs.
fn relative_links(page: &Path) -> Vec<String> {
    let text = prose(page);
    let inline = text.split("](").skip(1).filter_map(|rest| rest.split(')').next());
    let defined = text
        .lines()
        .filter_map(|line| Some(line.strip_prefix('[')?.split_once("]: ")?.1));
    let links = inline.chain(defined).filter(|link| !link.contains("://"));
    links.map(str::to_owned).collect()
}

/// Returns the absolute path that a link leads to, if that file and the anchor exist.
fn resolve(page: &Path, link: &str) -> Option<PathBuf> {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        _ => page.with_file_name(file),
    };
    let target = target.canonicalize().ok()?;
    (anchor.is_empty() || anchors(&target).iter().any(|found| found == anchor)).then_some(target)
}

fn assert_links_lead_to(pages: &[PathBuf], is_allowed: impl Fn(&Path) -> bool) {
    let mut checked = 0;
    let mut broken = Vec::new();
    for page in pages {
        for link in relative_links(page) {
            checked += 1;
            if !resolve(page, &link).is_some_and(|target| is_allowed(&target)) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(checked > 100, "found only {checked} links");
    assert!(broken.is_empty(), "broken links: {broken:#?}");
}

#[test]
fn relative_links_and_anchors_resolve() {
    assert_links_lead_to(&all_pages(), |_| true);
}

#[test]
#[ignore = "needs Cargo"]
fn packaged_pages_link_only_to_packaged_files() {
    let output = Command::new(env!("CARGO"))
        .args(["package", "--list", "--allow-dirty", "--offline"])
        .args(["-p", "lockwright"])
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");

    // Files that Cargo generates, such as Cargo.toml.orig, do not exist here.
    let packaged: Vec<_> = String::from_utf8_lossy(&output.stdout)
        .lines()
        .filter_map(|file| fs::canonicalize(file).ok())
        .collect();
    let mut pages = packaged.clone();
    pages.retain(|file| file.extension().is_some_and(|found| found == "md"));
    assert_links_lead_to(&pages, |target| {
        packaged.iter().any(|file| file.starts_with(target))
    });
}

/// Returns whether a word is an abbreviated or full commit hash, or a version of this crate.
fn names_an_earlier_build(word: &str) -> bool {
    let is_hash = matches!(word.len(), 7 | 40)
        && word.chars().all(|c| c.is_ascii_hexdigit())
        && word.chars().any(|c| c.is_ascii_digit())
        && word.chars().any(|c| c.is_ascii_lowercase());
    let is_version = word.strip_prefix("0.1.").is_some_and(|patch| patch.parse::<u8>().is_ok());
    (is_hash && word != "ed25519") || is_version
}

#[test]
fn only_upgrade_notes_name_earlier_builds() {
    for page in all_pages() {
        let text = read(&page);
        let mut builds: Vec<_> = text
            .split(|c: char| !c.is_ascii_alphanumeric() && c != '.')
            .map(|word| word.trim_matches('.'))
            .collect();
        builds.retain(|word| names_an_earlier_build(word));
        let is_history = page.ends_with("upgrading.md") || page.ends_with("CHANGELOG.md");
        assert_eq!(
            !builds.is_empty(),
            is_history,
            "{}: {builds:?}",
            page.display()
        );
    }
}

#[test]
fn backend_pages_have_the_same_sections() {
    for page in files("docs/backends", "md") {
        let text = prose(&page);
        let sections: Vec<_> = text.lines().filter_map(|it| it.strip_prefix("## ")).collect();
        let expected = [
            "Connecting",
            "Server setup",
            "Supported features",
            "Failure behavior",
            "Fencing tokens",
            "Stored data",
            "Limits",
        ];
        assert_eq!(sections, expected, "{}", page.display());
    }
}

#[test]
fn pages_with_rust_code_are_doctests() {
    let lib = read(Path::new("src/lib.rs"));
    for page in manual_pages() {
        let path = page.display().to_string();
        let is_included = lib.contains(&format!("include_str!(\"../{path}\")"));
        assert!(
            is_included || !read(&page).contains("```rust"),
            "add {path} to the `manual` module in src/lib.rs"
        );
    }
}

/// A doctest would not compile without the `postgres` feature, so the blocks are marked `rs`.
#[test]
fn caching_guide_quotes_the_postgres_example() {
    let guide = read(Path::new("docs/caching.md"));
    let blocks: Vec<_> = guide.split("```rs\n").skip(1).collect();
    assert_eq!(blocks.len(), 2);
    for block in blocks {
        let (quote, _) = block.split_once("```").expect("the end of the block");
        assert!(read(Path::new("examples/postgres_cache.rs")).contains(quote));
    }
}

/// The `rs` blocks depend on each other, so they are compiled together instead of as doctests.
fn assert_guide_is_the_tested_code(page: &str, module: &str) {
    let guide = read(Path::new(page));
    let blocks = guide.split("```rs\n").skip(1).filter_map(|rest| rest.split("```").next());
    let tested = read(Path::new(module));
    let (_, tested) = tested.split_once("// The guide starts here.\n\n").expect("the marker");
    assert_eq!(blocks.collect::<Vec<_>>().join("\n"), tested);
}

#[test]
fn writing_guide_is_the_tested_code() {
    assert_guide_is_the_tested_code("docs/writing.md", "tests/docs/writing/mod.rs");
}

#[test]
fn migration_guide_is_the_tested_code() {
    assert_guide_is_the_tested_code("docs/migrating.md", "tests/docs/migrating/mod.rs");
}

#[test]
fn fair_queues_guide_is_the_tested_code() {
    assert_guide_is_the_tested_code("docs/fair-queues.md", "tests/docs/fair_queues/mod.rs");
}

#[test]
fn web_services_guide_is_the_tested_code() {
    assert_guide_is_the_tested_code("docs/web-services.md", "tests/docs/web_services/mod.rs");
}

#[test]
fn index_lists_every_example() {
    let links = relative_links(Path::new("examples/README.md"));
    for example in files("examples", "rs") {
        let name = example.file_name().unwrap();
        assert!(
            links.iter().any(|link| name == &**link),
            "examples/README.md omits {name:?}"
        );
    }
}
