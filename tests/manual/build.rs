//! Extracts the code that the manual teaches, so that the tests run it instead of a copy.
//!
//! A source is a page, an example, or the doc comments of a file in `src`. Each of its
//! parts becomes the file `$OUT_DIR/extracted/SOURCE/PART.rs`, which `extracted!` includes:
//!
//! | Part | Code |
//! |---|---|
//! | `first_program` | A page's first `rust` block |
//! | `rs_blocks` | All `rs` blocks of a page, which depend on each other and so are no doctests |
//! | Any other name | The unindented function, constant or struct of that name, made public |
//!
//! The code keeps its line numbers, so an error's position is also its position in the source. If
//! a source lacks a part, the file is missing, and a test that includes it does not compile.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

const ROOT: &str = "../..";

fn main() -> io::Result<()> {
    let output = PathBuf::from(env::var_os("OUT_DIR").expect("set by Cargo")).join("extracted");
    // Otherwise a part that its source has lost would still be tested.
    if output.exists() {
        fs::remove_dir_all(&output)?;
    }
    for source in ["README.md", "docs", "examples", "src"] {
        println!("cargo::rerun-if-changed={ROOT}/{source}");
        extract(Path::new(source), &output)?;
    }
    Ok(())
}

fn extract(source: &Path, output: &Path) -> io::Result<()> {
    let path = Path::new(ROOT).join(source);
    if path.is_dir() {
        let mut entries = fs::read_dir(path)?;
        return entries.try_for_each(|entry| extract(&source.join(entry?.file_name()), output));
    }
    if !source.extension().is_some_and(|found| found == "md" || found == "rs") {
        return Ok(());
    }
    let text = fs::read_to_string(path).unwrap_or_else(|error| panic!("{source:?}: {error}"));
    let mut lines: Vec<_> = text.lines().collect(); // also removes the CR of a CRLF
    if source.starts_with("src") {
        for line in &mut lines {
            *line = line.trim_start().strip_prefix("/// ").unwrap_or_default();
        }
    }
    let mut parts = items(source, &lines);
    if source.starts_with("docs") {
        let programs = blocks(source, &lines, "rust");
        let rs_blocks = blocks(source, &lines, "rs");
        parts.extend(programs.get(..1).map(|first| ("first_program", join(first))));
        parts.extend((!rs_blocks.is_empty()).then(|| ("rs_blocks", join(&rs_blocks))));
    }
    for (name, code) in parts {
        fs::create_dir_all(output.join(source))?;
        fs::write(output.join(source).join(format!("{name}.rs")), code)?;
    }
    Ok(())
}

struct Block<'a> {
    /// The number of lines before it in the source.
    offset: usize,
    lines: &'a [&'a str],
}

/// Puts each block on the lines that it has in its source.
fn join(blocks: &[Block]) -> String {
    let mut lines = Vec::new();
    for block in blocks {
        lines.resize(block.offset, "");
        lines.extend(block.lines);
    }
    lines.join("\n")
}

fn blocks<'a>(source: &Path, lines: &'a [&str], language: &str) -> Vec<Block<'a>> {
    let block = |offset: usize| {
        let Some(length) = lines[offset..].iter().position(|line| *line == "```") else {
            panic!("{}:{offset}: this block has no end", source.display());
        };
        let lines = &lines[offset..offset + length];
        Block { offset, lines }
    };
    let is_start = |&index: &usize| lines[index].strip_prefix("```") == Some(language);
    (0..lines.len()).filter(is_start).map(|index| block(index + 1)).collect()
}

/// An item is one line, or ends at the next unindented `}`. If that does not give exactly one item
/// of a name, its code is an error, which only a test that includes it meets.
fn items<'a>(source: &Path, lines: &[&'a str]) -> BTreeMap<&'a str, String> {
    let mut items = BTreeMap::new();
    for (offset, first) in lines.iter().enumerate() {
        let Some(name) = item_name(first) else {
            continue;
        };
        let error = |problem| {
            let message = format!("{}:{}: `{name}` {problem}", source.display(), offset + 1);
            format!("compile_error!({message:?});")
        };
        let is_last = |line: &&str| *line == "}" || (line == first && line.ends_with([';', '}']));
        let code = match lines[offset..].iter().position(is_last) {
            _ if items.contains_key(name) => error("is defined twice"),
            None => error("has no end"),
            Some(last) => {
                let item = lines[offset..=offset + last].join("\n");
                "\n".repeat(offset) + "pub " + item.trim_start_matches("pub ")
            }
        };
        items.insert(name, code);
    }
    items
}

fn item_name(line: &str) -> Option<&str> {
    let line = line.trim_start_matches("pub ");
    let keywords = ["async fn ", "fn ", "const ", "struct "];
    let rest = keywords.iter().find_map(|keyword| line.strip_prefix(keyword))?;
    rest.split(|c: char| !c.is_alphanumeric() && c != '_').next()
}
