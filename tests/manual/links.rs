//! Links and anchors resolve, also in the packaged crate.

use std::path::{Path, PathBuf};
use std::process::Command;

use crate::pages::{files, in_repository, manual_pages, prose};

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
    let target = in_repository(target).canonicalize().ok()?;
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
        .current_dir(in_repository("."))
        .output()
        .unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");

    // Files that Cargo generates, such as Cargo.toml.orig, do not exist here.
    let packaged: Vec<_> = String::from_utf8_lossy(&output.stdout)
        .lines()
        .filter_map(|file| in_repository(file).canonicalize().ok())
        .collect();
    let mut pages = packaged.clone();
    pages.retain(|file| file.extension().is_some_and(|found| found == "md"));
    assert_links_lead_to(&pages, |target| {
        packaged.iter().any(|file| file.starts_with(target))
    });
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
