//! Reads the repository's files. A relative path starts at its root.

use std::fs;
use std::path::{Path, PathBuf};

pub fn in_repository(path: impl AsRef<Path>) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2);
    root.expect("this package is in tests/manual").join(path)
}

/// Returns the text with LF line endings, whichever the checkout has.
pub fn read(path: impl AsRef<Path>) -> String {
    let path = in_repository(path);
    let text = fs::read_to_string(&path);
    text.unwrap_or_else(|error| panic!("{}: {error}", path.display()))
        .replace("\r\n", "\n")
}

/// Returns a page without its fenced code blocks.
pub fn prose(page: impl AsRef<Path>) -> String {
    read(page).split("```").step_by(2).collect()
}

pub fn files(directory: &str, extension: &str) -> Vec<PathBuf> {
    fs::read_dir(in_repository(directory))
        .expect(directory)
        .map(|entry| Path::new(directory).join(entry.expect(directory).file_name()))
        .filter(|path| path.extension().is_some_and(|found| found == extension))
        .collect()
}

pub fn manual_pages() -> Vec<PathBuf> {
    [files("docs", "md"), files("docs/backends", "md")].concat()
}
