//! Checks the chains of calls in `docs/architecture.md` and `acquire/options.rs` against the source.

use std::path::Path;

use crate::pages::read;

const HEADER: &str = "| Step | Functions | File |";

/// Returns whether `source` defines a function that is written as `name` or `Type::name`.
fn defines(source: &str, function: &str) -> bool {
    let has_function = |text: &str, name: &str| {
        let forms = [
            format!("fn {name}("),
            format!("fn {name}<"),
            format!("function {name}("),
        ];
        forms.iter().any(|form| text.contains(form))
    };
    let Some((owner, name)) = function.split_once("::") else {
        return has_function(source, function);
    };
    source.split("\nimpl").skip(1).any(|block| {
        let block = block.split("\n}").next().unwrap_or_default();
        let signature = block.lines().next().unwrap_or_default();
        signature.split([' ', '<']).any(|word| word == owner) && has_function(block, name)
    })
}

#[test]
fn each_function_is_in_the_file_that_the_map_names() {
    check_tables(Path::new("docs/architecture.md"), 40);
    check_tables(Path::new("src/engine/acquire/options.rs"), 7);
}

fn check_tables(page: &Path, min_functions: usize) {
    let text = read(page).replace("//! ", "");
    let tables = text.split(HEADER).skip(1);
    let rows = tables.flat_map(|it| it.lines().skip(2).take_while(|line| line.starts_with('|')));
    let (mut checked, mut wrong) = (0, Vec::new());
    for row in rows {
        let cells: Vec<_> = row.split('|').map(str::trim).collect();
        let (label, link) = cells[3].split_once("](").expect("a link to the file");
        let file = link.trim_end_matches(')');
        assert!(file.ends_with(label.trim_matches(['[', '`'])), "{row}");
        let source = read(page.with_file_name(file));
        for function in cells[2].split('`').skip(1).step_by(2) {
            checked += 1;
            if !defines(&source, function) {
                wrong.push(format!("{function} in {file}"));
            }
        }
    }
    assert!(checked > min_functions, "found only {checked} functions");
    assert_eq!(wrong, [""; 0]);
}

#[test]
fn function_of_another_type_is_not_accepted() {
    let source = "\nimpl<T> One<T> {\n    fn run() {}\n}\nimpl Other {\n    fn stop() {}\n}";
    assert!(defines(source, "One::run"));
    assert!(!defines(source, "One::stop") && !defines(source, "Other::run"));
}
