//! Many connections, slow ones, and a full disk.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rand::SeedableRng;
use rand::rngs::StdRng;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};
use varve_harness::batches::random_batch;
use varve_harness::clock::{now, sleep, wait_for};
use varve_harness::connection::{Connection, PRODUCE_VERSION, only_partition, produce_request};
use varve_harness::peers::skip;
use varve_harness::process::BrokerProcess;
use varve_harness::spawn;
use varve_protocol::ErrorCode;
use varve_protocol::messages::{ApiVersionsRequest, ProduceRequest};
use varve_protocol::records::Batches;

/// Opens a connection and sends only the start of a frame. The test continues it with single bytes.
fn half_open(address: SocketAddr) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    // A Produce request of one megabyte, of which only the start is sent.
    stream.write_all(&(1_u32 << 20).to_be_bytes()).unwrap();
    stream.write_all(&[0, 0, 0, 9, 0, 0, 0, 1]).unwrap();
    stream
}

#[test]
fn idle_and_slow_connections_do_not_affect_others() {
    const IDLE: usize = 2_000;
    const HALF_OPEN: usize = 500;
    /// The maximum memory of the connections, in addition to the load: 20 KiB each.
    const MEMORY_MAX: u64 = 20 * 1_024 * (IDLE + HALF_OPEN) as u64;
    let mut broker = BrokerProcess::temporary(&[]);
    let address = broker.address();
    broker.connect().create_topic("load", 2, &[]).unwrap();

    let is_over = Arc::new(AtomicBool::new(false));
    let load = |partition: i32| {
        let is_over = is_over.clone();
        spawn::thread(format!("load {partition}"), move || {
            let mut random = StdRng::seed_from_u64(7);
            let batch = random_batch(&mut random, 10, 1_000);
            let mut connection = Connection::open(address).unwrap();
            let (mut produced, mut longest) = (0_i64, Duration::ZERO);
            while !is_over.load(Ordering::Acquire) {
                let begun = now();
                let response = connection.produce("load", partition, batch.clone()).unwrap();
                assert_eq!(response.error_code, 0);
                let (code, _, read) = connection.fetch("load", partition, produced, 1_000).unwrap();
                assert_eq!(code, ErrorCode::None);
                assert!(!read.is_empty());
                produced += 10;
                longest = longest.max(now() - begun);
            }
            (produced, longest)
        })
    };
    let loads = [load(0), load(1)];
    // The load needs memory too, so it starts first.
    wait_for("some load", Duration::from_secs(10), || {
        (broker.connect().offset_at("load", 0, -1).unwrap() > 500).then_some(())
    });
    let before = broker.figures();

    let mut idle: Vec<Connection> = (0..IDLE).map(|_| Connection::open(address).unwrap()).collect();
    for connection in &mut idle {
        connection.call(0, &ApiVersionsRequest::default()).unwrap();
    }
    let mut slow: Vec<TcpStream> = (0..HALF_OPEN).map(|_| half_open(address)).collect();
    let begun = now();
    while now() - begun < Duration::from_secs(3) {
        for stream in &mut slow {
            // The broker may close connections that are too slow, and then the write fails.
            let _ = stream.write_all(&[0]);
        }
        sleep(Duration::from_millis(500));
    }
    let during = broker.figures();
    // The idle connections still work.
    for connection in idle.iter_mut().step_by(97) {
        connection.call(0, &ApiVersionsRequest::default()).unwrap();
    }
    is_over.store(true, Ordering::Release);
    for load in loads {
        let (produced, longest) = load.join().unwrap();
        println!("{produced} records beside {} connections; longest {longest:?}", IDLE + HALF_OPEN);
        assert!(produced > 100);
        assert!(longest < Duration::from_secs(2), "a produce and fetch took {longest:?}");
    }
    broker.assert_running();
    let cost = during.anonymous_bytes.saturating_sub(before.anonymous_bytes);
    println!("{before:?}\n{during:?}");
    assert!(cost < MEMORY_MAX, "the connections cost {cost} bytes");
    drop((idle, slow));
    wait_for("the connections' descriptors to be closed", Duration::from_secs(20), || {
        (broker.figures().descriptors < before.descriptors + 50).then_some(())
    });
}

/// A separate file system, which is unmounted when dropped.
pub(crate) struct SmallDisk<'a>(&'a Path);

impl<'a> SmallDisk<'a> {
    pub(crate) fn tmpfs(test: &str, mount_point: &'a Path, size: &str) -> Option<Self> {
        let mut mount = Command::new("mount");
        mount.args(["-t", "tmpfs", "-o", &format!("size={size}"), "tmpfs"]).arg(mount_point);
        succeeds(test, "mount", mount).then_some(Self(mount_point))
    }

    /// An ext4 file system in `image`, as a loop device; it needs root and a loop device.
    pub(crate) fn ext4(
        test: &str,
        image: &Path,
        mount_point: &'a Path,
        bytes: u64,
    ) -> Option<Self> {
        std::fs::File::create(image).unwrap().set_len(bytes).unwrap();
        let mut make = Command::new("mkfs.ext4");
        make.args(["-q", "-F", "-m", "0"]).arg(image);
        let mut mount = Command::new("mount");
        mount.args(["-t", "ext4", "-o", "loop"]).arg(image).arg(mount_point);
        let is_mounted = succeeds(test, "mkfs.ext4", make) && succeeds(test, "mount", mount);
        is_mounted.then_some(Self(mount_point))
    }
}

/// Runs a command that the test requires. If it fails, reports that the test is skipped.
fn succeeds(test: &str, name: &str, mut command: Command) -> bool {
    let problem = match command.output() {
        Ok(output) if output.status.success() => return true,
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    skip(test, &format!("{name}: {problem}"));
    false
}

impl Drop for SmallDisk<'_> {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("-l").arg(self.0).status();
    }
}

#[test]
fn a_full_disk_is_survived() {
    let folder = tempfile::tempdir().unwrap();
    let name = "load::a_full_disk_is_survived";
    let Some(_disk) = SmallDisk::tmpfs(name, folder.path(), "192m") else { return };
    fill_and_resume(folder.path());
}

/// On tmpfs, a write allocates its page at once. On ext4, it needs allocation, the journal, and
/// extent conversion.
#[test]
fn a_full_ext4_is_survived() {
    let (folder, images) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let name = "load::a_full_ext4_is_survived";
    let image = images.path().join("ext4");
    let Some(_disk) = SmallDisk::ext4(name, &image, folder.path(), 256 << 20) else { return };
    fill_and_resume(folder.path());
}

/// Fills the disk at `place` while a broker uses it, and frees space again.
fn fill_and_resume(mount_point: &Path) {
    let mut broker = BrokerProcess::start(&mount_point.join("broker"), &[]);
    let mut connection = broker.connect();
    connection.create_topic("full", 2, &[("segment.bytes", "4194304")]).unwrap();
    let mut random = StdRng::seed_from_u64(3);
    let batch = random_batch(&mut random, 10, 20_000);
    assert_eq!(connection.produce("full", 0, batch.clone()).unwrap().error_code, 0);

    // Another program uses most of the space, and the producer uses the rest.
    let ballast = mount_point.join("ballast");
    let mut file = std::fs::File::create(&ballast).unwrap();
    let free = free_bytes(mount_point);
    let chunk = vec![1_u8; 1 << 20];
    for _ in 0..free.saturating_sub(24 << 20) >> 20 {
        file.write_all(&chunk).unwrap();
    }
    let mut acknowledged = 1_i64;
    let code = loop {
        assert!(acknowledged < 1_000, "the disk does not fill up");
        let response = connection.produce("full", 0, batch.clone()).unwrap();
        match ErrorCode::from_code(response.error_code) {
            ErrorCode::None => acknowledged += 1,
            code => break code,
        }
    };
    println!("after {acknowledged} batches: {code:?}");
    assert!(code.is_retriable(), "a full disk returns {code:?}, which clients do not retry");
    broker.assert_running();

    // Consumers still work, and every acknowledged record exists.
    assert_eq!(read_to_end(&mut connection, "full"), acknowledged * 10);
    // A small request must either fail with an error or write a durable record.
    let response = connection.produce("full", 1, batch.slice(..)).unwrap();
    println!("the other partition: {:?}", ErrorCode::from_code(response.error_code));

    // Producing works again without help when there is space.
    drop(file);
    std::fs::remove_file(&ballast).unwrap();
    wait_for("produce to succeed once there is room", Duration::from_secs(30), || {
        let response = connection.produce("full", 0, batch.clone()).unwrap();
        (response.error_code == 0).then_some(())
    });
    acknowledged += 1;
    assert_eq!(read_to_end(&mut connection, "full"), acknowledged * 10);
    broker.kill();
    broker.restart();
    assert_eq!(read_to_end(&mut broker.connect(), "full"), acknowledged * 10);
}

fn free_bytes(mount_point: &Path) -> usize {
    let figures = rustix::fs::statvfs(mount_point).unwrap();
    usize::try_from(figures.f_bavail * figures.f_frsize).unwrap()
}

/// Reads partition 0 to its end, and returns the number of records.
fn read_to_end(connection: &mut Connection, topic: &str) -> i64 {
    let end = connection.offset_at(topic, 0, -1).unwrap();
    let mut position = 0;
    while position < end {
        let (code, _, bytes) = connection.fetch(topic, 0, position, 1_000).unwrap();
        assert_eq!(code, ErrorCode::None);
        let before = position;
        for batch in Batches::new(bytes) {
            let batch = batch.unwrap();
            batch.check_crc().unwrap();
            position = batch.header().next_offset().0;
        }
        assert!(position > before, "nothing at {position} of {end}");
    }
    end
}

/// A paused broker (SIGSTOP) responds after it continues, and loses nothing.
#[test]
fn broker_survives_a_process_pause() {
    let broker = BrokerProcess::temporary(&[]);
    let mut connection = broker.connect();
    connection.create_topic("paused", 1, &[]).unwrap();
    let batch = random_batch(&mut StdRng::seed_from_u64(1), 1, 100);
    assert_eq!(connection.produce("paused", 0, batch.clone()).unwrap().error_code, 0);
    broker.pause();
    let request = produce_request("paused", 0, batch);
    let id = connection.send(PRODUCE_VERSION, &request).unwrap();
    sleep(Duration::from_millis(300));
    broker.resume();
    let response = connection.receive::<ProduceRequest>(PRODUCE_VERSION, id).unwrap();
    assert_eq!(only_partition(response).unwrap().base_offset, 1);
}

/// Data of another protocol closes the connection, and has no other effect.
#[test]
fn other_protocols_are_rejected() {
    let mut broker = BrokerProcess::temporary(&[]);
    for greeting in [
        b"GET / HTTP/1.1\r\nHost: x\r\n\r\n".as_slice(),
        b"\x16\x03\x01\x02\x00\x01\x00\x01\xfc\x03\x03",
        b"SSH-2.0-OpenSSH_9.2\r\n",
        b"\x7f\xff\xff\xff\x00\x00\x00\x00",
        b"\xff\xff\xff\xff\x00\x00\x00\x00",
        b"\x00\x00\x00\x00\x00\x00\x00\x00",
    ] {
        let mut stream = TcpStream::connect(broker.address()).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
        stream.write_all(greeting).unwrap();
        let mut response = Vec::new();
        match stream.read_to_end(&mut response) {
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => {}
            Err(error) => panic!("{greeting:?}: {error}"),
        }
        assert!(response.is_empty(), "{greeting:?} got the response {response:?}");
    }
    broker.assert_running();
    broker.connect().call(0, &ApiVersionsRequest::default()).unwrap();
}

/// A process with a low limit for open files reserves descriptors for its logs. It closes surplus
/// connections at once, without an effect on the others.
#[test]
fn broker_survives_a_low_descriptor_limit() {
    let mut broker = BrokerProcess::temporary(&[("ulimit -n", "160"), ("shards", "1")]);
    let mut connection = broker.connect();
    connection.create_topic("kept", 40, &[("segment.bytes", "1048576")]).unwrap();
    let batch = random_batch(&mut StdRng::seed_from_u64(1), 1, 100);
    let mut crowd = Vec::new();
    let mut rejected = 0;
    for _ in 0..200 {
        let mut newcomer = Connection::open(broker.address()).unwrap();
        match newcomer.call(0, &ApiVersionsRequest::default()) {
            Ok(_) => crowd.push(newcomer),
            Err(error) => {
                // The connection must be closed at once, not left open until a timeout.
                assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "{error}");
                rejected += 1;
            }
        }
    }
    println!("{} connections served, {rejected} rejected", crowd.len());
    assert!(crowd.len() >= 20 && rejected >= 60, "{} served, {rejected} rejected", crowd.len());
    // All connections are in use, and the broker accesses more segments than it may have open
    // files.
    for partition in 0..40 {
        assert_eq!(connection.produce("kept", partition, batch.clone()).unwrap().error_code, 0);
    }
    for partition in 0..40 {
        let (code, _, read) = connection.fetch("kept", partition, 0, 1_000).unwrap();
        assert!(code == ErrorCode::None && !read.is_empty(), "{partition}: {code:?}");
    }
    broker.assert_running();
    // Closed connections make room for new ones.
    drop(crowd);
    wait_for("a place", Duration::from_secs(10), || {
        let mut newcomer = Connection::open(broker.address()).ok()?;
        newcomer.call(0, &ApiVersionsRequest::default()).ok()
    });
}

/// Regression: a file that could not be opened failed the data directory until the next start.
#[test]
fn writes_wait_while_there_are_no_descriptors() {
    let broker = BrokerProcess::temporary(&[("shards", "1")]);
    let mut connection = broker.connect();
    // The second batch needs a new segment file.
    connection.create_topic("kept", 1, &[("internal.segment.bytes", "1024")]).unwrap();
    let batch = random_batch(&mut StdRng::seed_from_u64(1), 1, 800);
    let mut produce = || connection.produce("kept", 0, batch.clone()).unwrap().error_code;
    assert_eq!(produce(), 0);
    let process = Pid::from_raw(i32::try_from(broker.id()).unwrap());
    let none = Rlimit { current: Some(0), ..getrlimit(Resource::Nofile) };
    let usual = prlimit(process, Resource::Nofile, none).unwrap();
    std::thread::scope(|threads| {
        let waiting = threads.spawn(&mut produce);
        wait_for("the warning", Duration::from_secs(20), || {
            let log = std::fs::read_to_string(broker.folder().join("broker.log")).unwrap();
            log.contains("ran out of file descriptors").then_some(())
        });
        prlimit(process, Resource::Nofile, usual).unwrap();
        assert_eq!(waiting.join().unwrap(), 0);
    });
    assert_eq!(produce(), 0);
}
