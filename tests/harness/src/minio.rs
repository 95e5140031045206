//! A MinIO server with one bucket.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process};

use crate::clock::wait_for;

/// The value for `remote.storage.url`.
pub const URL: &str = "s3://records/varve";
const KEY: &str = "varve-tests";
const START_LIMIT: Duration = Duration::from_secs(60);

/// The server is killed when this is dropped.
#[derive(Debug)]
pub struct Minio {
    folder: PathBuf,
    address: SocketAddr,
    child: Child,
}

/// The environment in which a broker reaches the server at an address.
#[must_use]
pub fn environment(address: SocketAddr) -> Vec<(&'static str, String)> {
    let fixed = [
        ("AWS_ACCESS_KEY_ID", KEY),
        ("AWS_SECRET_ACCESS_KEY", KEY),
        ("AWS_REGION", "us-east-1"),
        ("AWS_ALLOW_HTTP", "true"),
    ];
    let fixed = fixed.into_iter().map(|(name, value)| (name, value.to_owned()));
    fixed.chain([("AWS_ENDPOINT", format!("http://{address}"))]).collect()
}

impl Minio {
    /// Starts the server with a low priority, because a real store has its own processors.
    ///
    /// # Panics
    /// If `minio` is not installed (conda-forge's `minio-server`), or does not start.
    #[must_use]
    pub fn start(folder: &Path, address: SocketAddr) -> Self {
        fs::create_dir_all(folder.join("data/records")).expect("the folder can be written to");
        let log = File::options()
            .create(true)
            .append(true)
            .open(folder.join("minio.log"))
            .expect("a log file");
        let mut child = Command::new("nice")
            .args(["minio", "server", "--address", &address.to_string()])
            .arg(folder.join("data"))
            .envs([
                ("MINIO_ROOT_USER", KEY),
                ("MINIO_ROOT_PASSWORD", KEY),
                ("MINIO_BROWSER", "off"),
                ("MINIO_UPDATE", "off"),
            ])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .expect("nice runs");
        wait_for("MinIO", START_LIMIT, || {
            assert!(
                child.try_wait().is_ok_and(|it| it.is_none()),
                "minio has ended, or is not installed"
            );
            // A server that is starting resets connections.
            let (mut stream, mut status) = (TcpStream::connect(address).ok()?, [0; 12]);
            stream.set_read_timeout(Some(START_LIMIT)).ok()?;
            stream.write_all(b"GET /minio/health/cluster HTTP/1.1\r\nHost: store\r\n\r\n").ok()?;
            stream.read_exact(&mut status).ok().filter(|()| status.ends_with(b"200"))
        });
        Self { folder: folder.to_owned(), address, child }
    }

    pub fn signal(&self, signal: Signal) {
        // The process may have ended.
        let _ = kill_process(Pid::from_child(&self.child), signal);
    }

    /// Kills the server, if it still runs, and starts it again with its objects.
    pub fn restart(&mut self) {
        self.kill();
        *self = Self::start(&self.folder.clone(), self.address);
    }

    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Minio {
    fn drop(&mut self) {
        self.kill();
    }
}
