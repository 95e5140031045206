//! The least work that three brokers must do for a load: receive, check, write, sync and send.
//!
//! Each broker is one thread with blocking sockets. It has no protocol, no partitions and no timers, and it
//! overwrites one small file. It syncs each batch, so a broker that is busy enough to group them can need less.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::thread;
use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};
use varve_harness::clock::{now, sleep};

const FILE_BYTES: usize = 16 << 20;
const PAGE_BYTES: usize = 4 << 10;

/// The files of the leader and of its followers.
pub(super) struct Floor([File; 3]);

impl Floor {
    pub(super) fn new(folder: &Path) -> io::Result<Self> {
        let create = || {
            let mut file = tempfile::tempfile_in(folder)?;
            // After larger writes, each sync would write more than the changed pages.
            for _ in 0..FILE_BYTES / PAGE_BYTES {
                file.write_all(&[0; PAGE_BYTES])?;
            }
            file.sync_all().map(|()| file)
        };
        Ok(Self([create()?, create()?, create()?]))
    }

    /// Replicates `count` copies of `batch`, one in each `interval`, and sends them to `consumers`.
    /// Returns the processor seconds of the brokers.
    pub(super) fn run(
        &self,
        batch: &[u8],
        count: u32,
        interval: Duration,
        consumers: usize,
    ) -> io::Result<f64> {
        let size = batch.len();
        thread::scope(|scope| {
            let mut brokers = Vec::new();
            let mut followers = Vec::new();
            for file in &self.0[1..] {
                let (leader, follower) = connect()?;
                followers.push(follower);
                brokers.push(scope.spawn(move || serve(file, size, count, leader, &[], &[])));
            }
            let mut to_readers = Vec::new();
            for _ in 0..consumers {
                let (mut reader, to_reader) = connect()?;
                to_readers.push(to_reader);
                scope.spawn(move || io::copy(&mut reader, &mut io::sink()));
            }
            let (producer, mut leader) = connect()?;
            let file = &self.0[0];
            brokers.push(
                scope.spawn(move || serve(file, size, count, producer, &followers, &to_readers)),
            );
            let began = now();
            for index in 0..count {
                sleep((began + interval * index).saturating_duration_since(now()));
                leader.write_all(batch)?;
                leader.read_exact(&mut [0])?;
            }
            brokers.into_iter().map(|broker| broker.join().expect("a broker does not panic")).sum()
        })
    }
}

/// Stores and acknowledges `count` batches of `source`. Returns the processor seconds of this thread.
fn serve(
    file: &File,
    batch_bytes: usize,
    count: u32,
    mut source: TcpStream,
    followers: &[TcpStream],
    consumers: &[TcpStream],
) -> io::Result<f64> {
    let mut batch = vec![0; batch_bytes];
    let positions = (0..FILE_BYTES - batch_bytes).step_by(batch_bytes).cycle();
    for (_, position) in (0..count).zip(positions) {
        source.read_exact(&mut batch)?;
        std::hint::black_box(crc32c::crc32c(&batch));
        followers.iter().try_for_each(|mut follower| follower.write_all(&batch))?;
        file.write_all_at(&batch, position as u64)?;
        file.sync_data()?;
        followers.iter().try_for_each(|mut follower| follower.read_exact(&mut [0]))?;
        source.write_all(&[0])?;
        consumers.iter().try_for_each(|mut consumer| consumer.write_all(&batch))?;
    }
    let used = clock_gettime(ClockId::ThreadCPUTime);
    Ok(used.tv_sec as f64 + used.tv_nsec as f64 / 1e9)
}

/// Both ends of a new connection.
fn connect() -> io::Result<(TcpStream, TcpStream)> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let first = TcpStream::connect(listener.local_addr()?)?;
    let (second, _) = listener.accept()?;
    first.set_nodelay(true)?;
    second.set_nodelay(true)?;
    Ok((first, second))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_broker_stores_each_batch() {
        let floor = Floor::new(&std::env::temp_dir()).unwrap();
        assert!(floor.run(b"abc", 2, Duration::ZERO, 2).unwrap() > 0.0);
        for file in &floor.0 {
            let mut found = [1; 7];
            file.read_exact_at(&mut found, 0).unwrap();
            assert_eq!(&found, b"abcabc\0");
        }
    }
}
