//! Emulates a cloud volume as one file in memory, which a loop device turns into a disk.
//!
//! Reads and writes share the limits and one queue. A finished write is durable.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::mpsc;
use std::time::{Duration, Instant, UNIX_EPOCH};

use fuser::{
    Config, Errno, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, Generation, INodeNo,
    KernelConfig, LockOwner, OpenFlags, ReplyAttr, ReplyData, ReplyEntry, ReplyOpen, ReplyWrite,
    Request, WriteFlags,
};
use parking_lot::Mutex;

use crate::Failure;

pub(super) const FILE_NAME: &str = "disk";
const FILE: INodeNo = INodeNo(2);
const CAPACITY_BYTES: usize = 3 << 30;
/// An idle volume may exceed its limits for this long.
const BURST: Duration = Duration::from_millis(50);
/// The kernel sends at most this many requests at once.
const QUEUE_DEPTH: u16 = 1_024;

/// The limits of a volume. The defaults are those of a basic gp3 volume of AWS.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct Limits {
    /// The time of each operation.
    #[arg(long, default_value_t = 500)]
    pub(super) latency_us: u64,
    /// Operations per second.
    #[arg(long, default_value_t = 3_000, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) iops: u32,
    #[arg(long, default_value_t = 131, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) megabytes_per_second: u32,
}

/// Decides when operations finish.
struct Schedule {
    limits: Limits,
    /// Until when the earlier operations use up each limit.
    operations_until: Instant,
    bytes_until: Instant,
}

impl Schedule {
    fn new(limits: Limits, now: Instant) -> Self {
        Self { limits, operations_until: now, bytes_until: now }
    }

    fn on_operation(&mut self, bytes: u32, now: Instant) -> Instant {
        let Limits { latency_us, iops, megabytes_per_second } = self.limits;
        self.operations_until =
            self.operations_until.max(now - BURST) + Duration::from_secs(1) / iops;
        self.bytes_until = self.bytes_until.max(now - BURST)
            + Duration::from_micros(bytes.into()) / megabytes_per_second;
        now.max(self.operations_until).max(self.bytes_until) + Duration::from_micros(latency_us)
    }
}

enum Reply {
    Read(ReplyData, Vec<u8>),
    Write(ReplyWrite, u32),
}

struct Disk {
    content: Mutex<Vec<u8>>,
    schedule: Mutex<Schedule>,
    /// In the order of their times.
    replies: mpsc::Sender<(Instant, Reply)>,
}

/// Serves the file [`FILE_NAME`] in `folder` until the process ends.
///
/// # Errors
/// If FUSE is not available.
pub fn serve(folder: &Path, limits: Limits) -> Result<(), Failure> {
    // Not zeros, because the first use of memory is slow in a virtual machine.
    let content = Mutex::new(vec![0xff; CAPACITY_BYTES]);
    super::make_thread_punctual()?;
    let (replies, due) = mpsc::channel();
    let disk = Disk { content, schedule: Schedule::new(limits, Instant::now()).into(), replies };
    let _session = fuser::spawn_mount(disk, folder, &Config::default())?;
    for (time, reply) in due {
        std::thread::sleep(time.saturating_duration_since(Instant::now()));
        match reply {
            Reply::Read(reply, bytes) => reply.data(&bytes),
            Reply::Write(reply, size) => reply.written(size),
        }
    }
    Ok(())
}

impl Disk {
    fn delay(&self, bytes: u32, reply: Reply) {
        let time = self.schedule.lock().on_operation(bytes, Instant::now());
        self.replies.send((time, reply)).expect("the receiver outlives the session");
    }
}

impl Filesystem for Disk {
    fn init(&mut self, _: &Request, config: &mut KernelConfig) -> io::Result<()> {
        let rejected = |_| io::Error::other("the kernel rejects the depth of the queue");
        config.set_max_background(QUEUE_DEPTH).map_err(rejected)?;
        config.set_congestion_threshold(QUEUE_DEPTH).map_err(rejected).map(drop)
    }

    fn lookup(&self, _: &Request, _: INodeNo, name: &OsStr, reply: ReplyEntry) {
        if name == FILE_NAME {
            reply.entry(&Duration::from_hours(24), &attributes(FILE), Generation(0));
        } else {
            reply.error(Errno::ENOENT);
        }
    }

    fn getattr(&self, _: &Request, inode: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        reply.attr(&Duration::from_hours(24), &attributes(inode));
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        reply.opened(FileHandle(0), FopenFlags::FOPEN_DIRECT_IO);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        size: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.content.lock().get(offset as usize..offset as usize + size as usize) {
            Some(bytes) => self.delay(size, Reply::Read(reply, bytes.to_vec())),
            None => reply.error(Errno::EIO),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        data: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        let size = data.len() as u32;
        match self.content.lock().get_mut(offset as usize..offset as usize + data.len()) {
            Some(bytes) => {
                bytes.copy_from_slice(data);
                self.delay(size, Reply::Write(reply, size));
            }
            None => reply.error(Errno::EIO),
        }
    }
}

fn attributes(inode: INodeNo) -> FileAttr {
    FileAttr {
        ino: inode,
        size: CAPACITY_BYTES as u64,
        blocks: 0,
        atime: UNIX_EPOCH,
        mtime: UNIX_EPOCH,
        ctime: UNIX_EPOCH,
        crtime: UNIX_EPOCH,
        kind: if inode == FILE { FileType::RegularFile } else { FileType::Directory },
        perm: 0o700,
        nlink: 1,
        uid: 0,
        gid: 0,
        rdev: 0,
        blksize: 4_096,
        flags: 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The time of operations that arrive together at an idle volume.
    fn total_ms(count: u32, bytes: u32) -> u128 {
        let limits = Limits { latency_us: 2_000, iops: 1_000, megabytes_per_second: 100 };
        let mut schedule = Schedule::new(limits, Instant::now());
        let now = Instant::now() + Duration::from_secs(1);
        let end = (0..count).map(|_| schedule.on_operation(bytes, now)).max().unwrap();
        (end - now).as_millis()
    }

    #[test]
    fn the_scarcer_limit_decides_after_a_burst() {
        assert_eq!(total_ms(50, 4_000), 2);
        assert_eq!(total_ms(1_050, 4_000), 1_002);
        assert_eq!(total_ms(420, 250_000), 1_002);
    }
}
