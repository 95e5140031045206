//! The modules of a crate keep the order that its `lib.rs` documents.
//!
//! The compiler keeps the order of crates, but allows any import within one.

use std::fs;
use std::path::{Path, PathBuf};

/// The folders in `broker`.
const CRATES: [&str; 5] = ["cluster", "security", "groups", "jobs", "server"];

#[test]
fn no_module_uses_one_above_it() {
    let mut faults = Vec::new();
    for name in CRATES {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../broker").join(name).join("src");
        let lib = fs::read_to_string(root.join("lib.rs")).unwrap();
        let order = documented_order(&lib);
        for file in source_files(&root) {
            let relative = file.strip_prefix(&root).unwrap().with_extension("");
            let parts = relative.iter().map(|part| part.to_str().unwrap());
            let module: Vec<_> = parts.filter(|part| *part != "mod").collect();
            if module == ["lib"] {
                continue;
            }
            if !order.contains(&module[0]) {
                faults.push(format!("{name}: the order in lib.rs lacks {}", module[0]));
            }
            for used in upward_uses(&order, &module, &fs::read_to_string(&file).unwrap()) {
                faults.push(format!("{name}: {} uses crate::{used}", module.join("::")));
            }
        }
    }
    assert!(faults.is_empty(), "move what is shared to a lower module:\n{}", faults.join("\n"));
}

#[test]
fn each_form_of_an_upward_path_is_found() {
    #[track_caller]
    fn check(module: &[&str], source: &str, expected: &[&str]) {
        assert_eq!(upward_uses(&["high", "own", "low"], module, source), expected);
    }
    check(&["own"], "use crate::high::A;\nuse crate::low::B;\nuse crate::own::C;", &["high"]);
    check(&["own"], "let a = super::high::a();", &["high"]);
    check(&["own"], "use crate::{\n    low::{a, b},\n    high,\n};", &["high"]);
    check(&["own"], "use crate::Reexported;", &["Reexported"]);
    check(&["own"], "/// See [`crate::high`].", &[]);
    check(&["own", "inner"], "use super::high;", &[]);
    check(&["own", "inner"], "use super::super::high;", &["high"]);
    check(&["own"], "mod tests {\n    use super::*;\n}\nuse super::high;", &["high"]);
}

/// The first word of each line of the table, from the top.
fn documented_order(lib: &str) -> Vec<&str> {
    let (_, rest) = lib.split_once("//! ```text\n").expect("lib.rs has a table of its modules");
    let (table, _) = rest.split_once("//! ```").unwrap();
    table.lines().filter_map(|line| line.split_whitespace().nth(1)).collect()
}

fn source_files(folder: &Path) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(source_files(&path));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            files.push(path);
        }
    }
    files
}

/// The names in the root of the crate that `module` uses but may not. The items of `lib.rs` are
/// above all modules. The source must be formatted by rustfmt.
fn upward_uses(order: &[&str], module: &[&str], source: &str) -> Vec<String> {
    let allowed: Vec<_> = order.iter().copied().skip_while(|name| *name != module[0]).collect();
    let mut used = Vec::new();
    let mut depth = module.len();
    let mut line_start = 0;
    for line in source.split_inclusive('\n') {
        let code = line.split("//").next().unwrap().trim_end();
        if code.starts_with('}') {
            depth = module.len();
        } else if code.ends_with('{') && code.split(' ').take(2).any(|word| word == "mod") {
            depth = module.len() + 1;
        }
        for prefix in ["crate::".to_owned(), "super::".repeat(depth)] {
            for (column, _) in code.match_indices(&prefix) {
                used.extend(first_names(&source[line_start + column + prefix.len()..]));
            }
        }
        line_start += line.len();
    }
    used.retain(|name| !allowed.contains(name));
    used.into_iter().map(str::to_owned).collect()
}

/// The first name of the path at the start of `text`, or of each path in its braces.
fn first_names(text: &str) -> Vec<&str> {
    let mut starts = vec![usize::from(text.starts_with('{'))];
    let mut depth = 0;
    for (position, character) in text.char_indices() {
        match character {
            '{' => depth += 1,
            '}' => depth -= 1,
            ',' if depth == 1 => starts.push(position + 1),
            _ => {}
        }
        if depth == 0 {
            break;
        }
    }
    let is_end = |character: char| !character.is_alphanumeric() && !"_*".contains(character);
    let names = starts.into_iter().filter_map(|at| text[at..].trim_start().split(is_end).next());
    names.filter(|name| !name.is_empty()).collect()
}
