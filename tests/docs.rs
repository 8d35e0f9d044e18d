//! Checks the Markdown files: links resolve, and Rust code is compiled as doctests.

use std::fs;
use std::path::{Path, PathBuf};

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
    prose(page)
        .lines()
        .filter(|line| line.starts_with('#'))
        .map(anchor)
        .collect()
}

fn resolves(page: &Path, link: &str) -> bool {
    let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
    let target = match file {
        "" => page.to_owned(),
        _ => page.with_file_name(file),
    };
    target.exists() && (anchor.is_empty() || anchors(&target).iter().any(|found| found == anchor))
}

#[test]
fn relative_links_and_anchors_resolve() {
    let other_pages =
        [".", "lua", "sql", "sql/mysql", "simulation"].map(|directory| files(directory, "md"));
    let mut checked = 0;
    let mut broken = Vec::new();
    for page in [manual_pages(), other_pages.concat()].concat() {
        let text = prose(&page);
        let links = text
            .split("](")
            .skip(1)
            .filter_map(|rest| rest.split(')').next());
        for link in links.filter(|link| !link.contains("://")) {
            checked += 1;
            if !resolves(&page, link) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(checked > 100, "found only {checked} links");
    assert!(broken.is_empty(), "broken links: {broken:#?}");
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

#[test]
fn recipes_list_every_example() {
    let recipes = read(Path::new("docs/recipes.md"));
    for example in files("examples", "rs") {
        let path = example.display().to_string();
        assert!(recipes.contains(&path), "docs/recipes.md omits {path}");
    }
}
