//! The table of timers and limits names only constants that exist.

use std::fs;
use std::path::Path;

const SOURCES: [&str; 5] = ["broker", "client", "protocol", "replication", "storage"];

#[test]
fn each_documented_constant_exists() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let mut paths = SOURCES.map(|directory| root.join(directory)).to_vec();
    let mut sources = String::new();
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            paths.extend(fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            sources.push_str(&fs::read_to_string(path).unwrap());
        }
    }
    let text = fs::read_to_string(root.join("docs/internals/limits.md")).unwrap();
    let quoted = text.split('`').skip(1).step_by(2);
    let mut names: Vec<_> = quoted.filter(|name| is_constant(name)).collect();
    assert!(!names.is_empty());
    names.retain(|name| !sources.contains(&format!("const {name}:")));
    assert!(names.is_empty(), "update docs/internals/limits.md: no constants {names:?}");
}

fn is_constant(name: &str) -> bool {
    name.bytes().all(|byte| matches!(byte, b'A'..=b'Z' | b'0'..=b'9' | b'_'))
}
