//! Damage to one file in the data directory of a stopped broker.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;

use crate::bed::tool::run;

const SECTOR_BYTES: usize = 512;

/// A part of the path of each kind of file (FORMAT.md). Segments are chosen most often.
const KINDS: [&str; 10] = [
    ".log",
    ".log",
    ".log",
    ".index",
    ".snapshot",
    "/partition.state",
    "/checkpoint",
    "/journal-",
    "/varve.format",
    "/metadata/",
];

/// Chooses a kind of file, and then a file of this kind.
pub(super) fn choose_file(data: &Path, random: &mut StdRng) -> Result<PathBuf, String> {
    let listed = run("find", &[&data.to_string_lossy(), "-type", "f", "-size", "+0"])?;
    let mut files: Vec<&str> = listed.lines().collect();
    files.sort_unstable();
    let of_kind = |kind: &&str| files.iter().filter(|path| path.contains(kind)).collect::<Vec<_>>();
    let kinds: Vec<_> = KINDS.iter().map(of_kind).filter(|files| !files.is_empty()).collect();
    let file = kinds.choose(random).and_then(|files| files.choose(random));
    file.map(PathBuf::from).ok_or_else(|| format!("{} has no files", data.display()))
}

/// Damages a file durably, and returns what was done.
pub(super) fn damage_file(data: &Path, random: &mut StdRng) -> Result<String, String> {
    let path = choose_file(data, random)?;
    let name = path.strip_prefix(data).unwrap_or(&path).display();
    let done = damage(&path, random).map_err(|error| format!("{name}: {error}"))?;
    run("sync", &["-f", &data.to_string_lossy()])?;
    Ok(format!("{name} {done}"))
}

fn damage(path: &Path, random: &mut StdRng) -> io::Result<String> {
    let bytes = fs::read(path)?;
    let used: Vec<usize> = (0..bytes.len()).filter(|at| bytes[*at] != 0).collect();
    // Damage to the last write is the hardest to tell from a crash.
    let skipped = if random.random() { used.len().saturating_sub(200) } else { 0 };
    let at = used[skipped..].choose(random).copied().unwrap_or(0);
    let sector_of = |at: usize| {
        let start = at - at % SECTOR_BYTES;
        start..bytes.len().min(start + SECTOR_BYTES)
    };
    let (sector, end) = (sector_of(at), used.last().map_or(0, |last| last + 1));
    let file = File::options().write(true).open(path)?;
    let write = |at: usize, bytes: &[u8]| file.write_all_at(bytes, at as u64);
    let (done, what) = match random.random_range(0..6) {
        0 => (write(at, &[bytes[at] ^ 1 << random.random_range(0..8)]), "has a flipped bit"),
        1 => (write(sector.start, &vec![0; sector.len()]), "has lost the sector"),
        2 => (write(sector.start, &vec![0; end - sector.start]), "has lost all from the sector"),
        3 => {
            let other = &bytes[sector_of(used.choose(random).copied().unwrap_or(0))];
            let content = &other[..other.len().min(sector.len())];
            (write(sector.start, content), "has another sector in place of that")
        }
        4 => (file.set_len(at as u64), "ends"),
        _ => return fs::remove_file(path).map(|()| "is missing".to_owned()),
    };
    done.map(|()| format!("{what} at {at} of {end}"))
}
