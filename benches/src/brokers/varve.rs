//! Runs varve with `varve dev`, which syncs every group commit by default.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::process::{child_command, send_signal};
use super::{Brokers, MemoryLimit, Process, Processes, addresses, free_ports, wait_for_port};
use crate::Failure;

/// A cluster of varve brokers.
pub struct Varve {
    binary: PathBuf,
    folder: PathBuf,
    nodes: u16,
    /// Further arguments of `varve dev`.
    arguments: Vec<String>,
    port: u16,
    bootstrap: String,
    child: Option<Child>,
    memory_limit: Option<MemoryLimit>,
    is_secure: bool,
}

impl Varve {
    /// `nodes` brokers of the release build `binary`. Their data goes into a new folder in `folder`.
    ///
    /// # Errors
    /// There is no such binary, or the folder cannot be created.
    pub fn new(binary: &Path, folder: &Path, nodes: u16) -> Result<Varve, Failure> {
        if !binary.exists() {
            let path = binary.display();
            return Err(format!("no binary at {path}: cargo build --release -p varve-cli").into());
        }
        // Each broker also needs a port for HTTP and one for the other brokers.
        let port = free_ports(4 * nodes)?;
        let folder = folder.join(format!("varve-{}", std::process::id()));
        std::fs::create_dir_all(&folder)?;
        let binary = binary.canonicalize()?;
        let bootstrap = addresses(port, nodes);
        Ok(Varve {
            binary,
            folder,
            nodes,
            arguments: Vec::new(),
            port,
            bootstrap,
            child: None,
            memory_limit: None,
            is_secure: false,
        })
    }

    /// Changes the configuration of all brokers. Each setting is `KEY=VALUE`.
    #[must_use]
    pub fn with_settings(mut self, settings: &[String]) -> Varve {
        self.arguments.extend(settings.iter().map(|setting| format!("--set={setting}")));
        self
    }

    /// Chooses the transport between the brokers: `tcp`, `tls` or `quic`.
    #[must_use]
    pub fn with_internal_transport(mut self, transport: &str) -> Varve {
        self.arguments.push(format!("--internal-transport={transport}"));
        self
    }

    /// The ids of the broker processes. Their parent process, `varve dev`, writes them to a file.
    fn process_ids(&self) -> Result<Vec<u32>, Failure> {
        let text = std::fs::read_to_string(self.folder.join("brokers.json"))?;
        let list: serde_json::Value = serde_json::from_str(&text)?;
        let brokers = list.as_array().ok_or("no list in brokers.json")?;
        let id = |broker: &serde_json::Value| {
            Ok(u32::try_from(broker["pid"].as_u64().ok_or("no pid in brokers.json")?)?)
        };
        brokers.iter().map(id).collect()
    }

    fn dev(&self, command: &str, id: i32) -> Result<(), Failure> {
        let mut dev = Command::new(&self.binary);
        dev.args(["dev", command, &id.to_string(), "--persist"]).arg(&self.folder);
        let output = dev.output()?;
        match output.status.success() {
            true => Ok(()),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned().into()),
        }
    }

    fn wait_for_ports(&self) -> Result<(), Failure> {
        self.bootstrap.split(',').try_for_each(|address| wait_for_port(address, 60))
    }

    fn end(&mut self, signal: &str) -> Result<(), Failure> {
        let Some(mut child) = self.child.take() else { return Ok(()) };
        if signal == "KILL" {
            // The parent is killed first, so that it cannot shut its brokers down cleanly.
            child.kill()?;
            for id in self.process_ids()? {
                send_signal(signal, id)?;
            }
        } else {
            send_signal(signal, child.id())?;
        }
        child.wait()?;
        for address in self.bootstrap.split(',') {
            while std::net::TcpStream::connect(address).is_ok() {
                std::thread::sleep(std::time::Duration::from_millis(5));
            }
        }
        Ok(())
    }
}

impl Brokers for Varve {
    fn name(&self) -> &'static str {
        "varve"
    }

    fn limit_memory(&mut self, limit: MemoryLimit) {
        self.memory_limit = Some(limit);
    }

    fn secure(&mut self, certificates: &Path) -> Result<(), Failure> {
        self.is_secure = true;
        Ok(std::os::unix::fs::symlink(certificates, self.folder.join("certs"))?)
    }

    fn start(&mut self) -> Result<(), Failure> {
        if self.child.is_some() {
            return Ok(());
        }
        let log = std::fs::File::create(self.folder.join("output.txt"))?;
        let mut command = child_command(&self.binary);
        command.args(["dev", "--nodes", &self.nodes.to_string(), "--no-profile", "--persist"]);
        command.arg(&self.folder).args(self.is_secure.then_some("--secure"));
        if let Some(limit) = &self.memory_limit {
            // The brokers start without the limit, so they cannot choose this value themselves.
            command.arg(format!("--set=memory.bytes_max={}", limit.bytes()));
        }
        let child = command
            .args(&self.arguments)
            .args(["--port", &self.port.to_string()])
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        self.child = Some(child);
        self.wait_for_ports()?;
        let processes = self.process_ids()?;
        match &mut self.memory_limit {
            Some(limit) => processes.into_iter().try_for_each(|id| limit.apply(id)),
            None => Ok(()),
        }
    }

    fn kill_one(&mut self, id: i32) -> Result<(), Failure> {
        self.dev("kill", id)
    }

    fn restart_one(&mut self, id: i32) -> Result<(), Failure> {
        self.dev("revive", id)?;
        self.wait_for_ports()
    }

    fn kill(&mut self) -> Result<(), Failure> {
        self.end("KILL")
    }

    fn folder(&self) -> &Path {
        &self.folder
    }

    fn discard(&mut self) -> Result<(), Failure> {
        self.end("TERM")?;
        std::fs::remove_dir_all(&self.folder)?;
        std::fs::create_dir_all(&self.folder)?;
        Ok(())
    }

    fn bootstrap(&self) -> &str {
        &self.bootstrap
    }

    fn processes(&self) -> Processes {
        let ids = self.process_ids().expect("varve dev writes brokers.json before it responds");
        Processes(ids.into_iter().map(|id| Process { id }).collect())
    }

    fn page_cache(&self) -> &'static [(&'static str, &'static str)] {
        &[("write.caching", "true")]
    }
}

impl Drop for Varve {
    fn drop(&mut self) {
        if self.end("TERM").is_ok() {
            drop(std::fs::remove_dir_all(&self.folder));
        }
    }
}
