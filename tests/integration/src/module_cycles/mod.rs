//! The files of a crate do not import one another in cycles, and neither do its top-level modules.
//!
//! A file imports another if it uses a name that the other defines. A re-export is no import: a file
//! that uses the re-exported name imports the file that defines it. Code under `cfg(test)` is not
//! checked.

mod cycles;
mod module_tree;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::Path;

use cycles::cycles;
use module_tree::{Imports, Sources, imports};

#[test]
fn files_do_not_import_one_another_in_cycles() {
    let reports = workspace_reports(file_report);
    assert!(reports.is_empty(), "{}", reports.into_values().collect::<String>());
}

#[test]
fn top_level_modules_do_not_import_one_another_in_cycles() {
    let reports = workspace_reports(module_report);
    assert!(reports.is_empty(), "{}", reports.into_values().collect::<String>());
}

/// The reports that are not empty, by the folder of their crate.
fn workspace_reports(report: fn(&Imports) -> String) -> BTreeMap<String, String> {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let manifest = fs::read_to_string(workspace.join("Cargo.toml")).unwrap();
    let mut reports = BTreeMap::new();
    for name in members(&manifest) {
        let sources = read_sources(&workspace.join(name).join("src"));
        let found: String = roots(&sources).map(|root| report(&imports(&sources, root))).collect();
        if !found.is_empty() {
            reports.insert(name.to_owned(), format!("\n{name}/src has import cycles:\n{found}"));
        }
    }
    reports
}

fn members(manifest: &str) -> impl Iterator<Item = &str> {
    let (_, members) = manifest.split_once("\nmembers = [").unwrap();
    members.split(']').next().unwrap().split('"').skip(1).step_by(2)
}

/// The root files of a crate's library and programs.
fn roots(sources: &Sources) -> impl Iterator<Item = &str> {
    let is_root = |file: &&str| {
        let program = file.strip_prefix("bin/");
        matches!(*file, "lib.rs" | "main.rs") || program.is_some_and(|name| !name.contains('/'))
    };
    sources.keys().map(String::as_str).filter(is_root)
}

fn read_sources(folder: &Path) -> Sources {
    let mut sources = Sources::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(next) = folders.pop() {
        for entry in fs::read_dir(next).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(folder).unwrap().to_str().unwrap().to_owned();
                sources.insert(name, fs::read_to_string(path).unwrap());
            }
        }
    }
    sources
}

fn file_report(imports: &Imports) -> String {
    report(imports, "files")
}

/// A top-level module imports what any of its files imports.
fn module_report(imports: &Imports) -> String {
    let module = |file: &str| file.split(['/', '.']).next().unwrap().to_owned();
    let mut between = Imports::new();
    for ((from, to), names) in imports {
        if module(from) != module(to) {
            between.entry((module(from), module(to))).or_default().extend(names.iter().cloned());
        }
    }
    report(&between, "modules")
}

/// Each cycle with the imports that make it; empty without cycles.
fn report(imports: &Imports, units: &str) -> String {
    let mut report = String::new();
    for cycle in cycles(imports) {
        writeln!(report, "  {} {units} import one another:", cycle.len()).unwrap();
        for ((from, to), names) in imports {
            if cycle.contains(from.as_str()) && cycle.contains(to.as_str()) {
                let names: Vec<&str> = names.iter().map(String::as_str).collect();
                writeln!(report, "    {from} -> {to}: {}", names.join(", ")).unwrap();
            }
        }
    }
    report
}

/// The imports in a crate of these files; the first is its root.
fn imports_of(files: &[(&str, &str)]) -> Imports {
    let sources = files.iter().map(|(name, text)| ((*name).into(), (*text).into())).collect();
    imports(&sources, files[0].0)
}

#[track_caller]
fn check(files: &[(&str, &str)], expected: &str) {
    assert_eq!(file_report(&imports_of(files)), expected);
}

#[test]
fn modules_can_have_a_cycle_although_their_files_have_none() {
    let files = [
        ("lib.rs", "mod log; mod segment;"),
        ("log/mod.rs", "pub mod limits; pub struct Log(crate::segment::Segment, limits::Limits);"),
        ("log/limits.rs", "pub struct Limits;"),
        ("segment.rs", "pub struct Segment(crate::log::limits::Limits);"),
    ];
    check(&files, "");
    let expected = "  2 modules import one another:
    log -> segment: Segment
    segment -> log: Limits
";
    assert_eq!(module_report(&imports_of(&files)), expected);
}

#[test]
fn two_files_that_use_each_other_are_a_cycle() {
    let files = [
        ("lib.rs", "mod log; mod segment;"),
        ("log.rs", "use crate::segment::Segment; pub struct Log(Segment); pub const MAX: u32 = 1;"),
        ("segment.rs", "pub struct Segment; fn is_full(n: u32) -> bool { n > super::log::MAX }"),
    ];
    let expected = "  2 files import one another:
    log.rs -> segment.rs: Segment
    segment.rs -> log.rs: MAX
";
    check(&files, expected);
}

#[test]
fn a_cycle_can_lead_through_reexports_globs_and_macros() {
    let files = [
        ("lib.rs", "mod log; pub use log::{Log, segment::Segment as Part};"),
        ("log/mod.rs", "pub mod segment; use self::segment::*; pub struct Log(Index);"),
        ("log/segment.rs", "pub struct Segment; pub struct Index; mod file;"),
        ("log/segment/file.rs", "fn f() { println!(\"{}\", size_of::<crate::Log>()) }"),
        ("unused.rs", "not Rust"),
    ];
    check(&files, "");
    let mut files = files;
    files[2].1 = "pub struct Segment; pub struct Index(file::File); mod file;";
    files[3].1 = "pub struct File; fn f() { println!(\"{}\", size_of::<crate::Log>()) }";
    let expected = "  3 files import one another:
    log/mod.rs -> log/segment.rs: Index
    log/segment.rs -> log/segment/file.rs: File
    log/segment/file.rs -> log/mod.rs: Log
";
    check(&files, expected);
}

#[test]
fn a_reexport_is_no_import() {
    let files = [
        ("lib.rs", "pub mod log;"),
        ("log.rs", "mod append; pub use append::Append; pub struct Log;"),
        ("log/append.rs", "use super::Log; pub struct Append(Log);"),
    ];
    check(&files, "");
}

#[test]
fn siblings_may_use_each_other_through_their_parent_in_one_direction() {
    let files = [
        ("lib.rs", "mod a; mod b; pub use a::A; pub use b::B;"),
        ("a.rs", "use crate::B; pub struct A(B);"),
        ("b.rs", "pub struct B;"),
    ];
    check(&files, "");
}

#[test]
fn test_code_may_import_anything() {
    let files = [
        ("lib.rs", "mod a; mod b;"),
        ("a.rs", "use crate::b::B; pub struct A(B); #[cfg(test)] mod tests;"),
        ("b.rs", "pub struct B; #[cfg(test)] mod tests { use crate::a::A; }"),
    ];
    check(&files, "");
}
