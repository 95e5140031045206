//! The disk of a broker. It is chosen at run time, so that no type parameter spreads.

use std::io;

use bytes::Bytes;

use super::{
    ColdReads, DirEntry, Disk, DiskFile, DiskSpace, FailureLatch, OpenMode, ReadPattern, RealDisk,
    RealFile, SimDisk, SimFile, SpaceGuard, VolumeTraffic,
};

/// The real disk, or a simulated one.
#[derive(Clone, Debug)]
pub enum AnyDisk {
    Real(RealDisk),
    Sim(SimDisk),
}

/// A file of an [`AnyDisk`].
#[derive(Debug)]
pub enum AnyFile {
    Real(RealFile),
    Sim(SimFile),
}

impl From<SimDisk> for AnyDisk {
    fn from(disk: SimDisk) -> Self {
        Self::Sim(disk)
    }
}

/// Implements methods by calling those of the variant.
macro_rules! delegate {
    ($(fn $name:ident(&self $(, $argument:ident: $kind:ty)*) $(-> $result:ty)?;)*) => {$(
        fn $name(&self $(, $argument: $kind)*) $(-> $result)? {
            match self {
                Self::Real(real) => real.$name($($argument),*),
                Self::Sim(sim) => sim.$name($($argument),*),
            }
        }
    )*};
}

impl Disk for AnyDisk {
    type File = AnyFile;

    fn open(&self, path: &str, mode: OpenMode) -> io::Result<AnyFile> {
        match self {
            Self::Real(real) => real.open(path, mode).map(AnyFile::Real),
            Self::Sim(sim) => sim.open(path, mode).map(AnyFile::Sim),
        }
    }

    fn try_open(&self, path: &str, mode: OpenMode) -> io::Result<AnyFile> {
        match self {
            Self::Real(real) => real.try_open(path, mode).map(AnyFile::Real),
            Self::Sim(sim) => sim.try_open(path, mode).map(AnyFile::Sim),
        }
    }

    delegate! {
        fn create_dir(&self, path: &str) -> io::Result<()>;
        fn rename(&self, from: &str, to: &str) -> io::Result<()>;
        fn link(&self, from: &str, to: &str) -> io::Result<()>;
        fn remove(&self, path: &str) -> io::Result<()>;
        fn list(&self, path: &str) -> io::Result<Vec<DirEntry>>;
        fn sync_dir(&self, path: &str) -> io::Result<()>;
        fn latch(&self) -> &FailureLatch;
        fn space(&self) -> io::Result<DiskSpace>;
        fn space_guard(&self) -> &SpaceGuard;
        fn cold_reads(&self) -> &ColdReads;
        fn traffic(&self) -> Option<VolumeTraffic>;
        fn salt(&self) -> u64;
        fn page_start(&self, position: u64) -> u64;
        fn allocates_memory(&self) -> bool;
        fn descriptor_wait_count(&self) -> u64;
        fn parallelism(&self) -> usize;
    }
}

impl DiskFile for AnyFile {
    delegate! {
        fn len(&self) -> io::Result<u64>;
        fn write_at(&self, position: u64, pieces: &[&[u8]]) -> io::Result<()>;
        fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<()>;
        fn uncache(&self, from: u64, to: u64) -> io::Result<()>;
        fn advise(&self, pattern: ReadPattern);
        fn load(&self, from: u64, to: u64) -> u64;
        fn bypass_cache(&self) -> usize;
        fn allocate(&self, len: u64) -> io::Result<()>;
        fn erase(&self, from: u64, to: u64, release: bool) -> io::Result<()>;
        fn has_data_from(&self, from: u64) -> io::Result<bool>;
        fn sync(&self) -> io::Result<()>;
        fn start_write_back(&self, from: u64, to: u64);
        fn wait_write_back(&self, from: u64, to: u64) -> io::Result<()>;
        fn map(&self, position: u64, len: usize) -> io::Result<Bytes>;
        fn as_std(&self) -> Option<&std::fs::File>;
    }
}
