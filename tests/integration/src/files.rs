//! Finds, copies and damages the files of brokers.

use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// All files below `folder`. A running broker may remove folders meanwhile.
pub(crate) fn files_below(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// The segment files below `folder`.
pub(crate) fn segments(folder: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    let is_audit = |path: &Path| path.parent().is_some_and(|parent| parent.ends_with("audit"));
    let is_log = |path: &Path| path.extension().is_some_and(|extension| extension == "log");
    files_below(folder).into_iter().filter(move |path| is_log(path) && !is_audit(path))
}

/// The segment below `folder` that contains `text`, and the position of the text.
pub(crate) fn find_record(folder: &Path, text: &str) -> Option<(PathBuf, usize)> {
    segments(folder).find_map(|path| position_of(text, &path).map(|position| (path, position)))
}

pub(crate) fn position_of(text: &str, path: &Path) -> Option<usize> {
    fs::read(path).ok()?.windows(text.len()).position(|window| window == text.as_bytes())
}

pub(crate) fn flip_bit(path: &Path, position: usize) {
    let file = fs::File::options().read(true).write(true).open(path).unwrap();
    let (mut byte, position) = ([0], u64::try_from(position).unwrap());
    file.read_exact_at(&mut byte, position).unwrap();
    file.write_all_at(&[byte[0] ^ 4], position).unwrap();
}

/// Copies a directory to a path that does not exist.
pub(crate) fn copy(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-a").args([from, to]).status().unwrap().success());
}

/// Replaces a directory by its copy.
pub(crate) fn restore(backup: &Path, directory: &Path) {
    fs::remove_dir_all(directory).unwrap();
    copy(backup, directory);
}
