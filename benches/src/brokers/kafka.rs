//! Runs Apache Kafka as combined brokers and controllers (KRaft), with its default settings and JVM
//! flags, from Maven artefacts.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use super::process::child_command;
use super::{Brokers, MemoryLimit, Process, Processes, addresses, free_ports, wait_for_port};
use crate::Failure;

const VERSION: &str = "4.4.0";
const CLUSTER_ID: &str = "dmFydmUtY29tcGFyZS0xMA";
const JVM_FLAGS: [&str; 6] = [
    "-server",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
    "-Djava.awt.headless=true",
];

/// A cluster of Apache Kafka's brokers.
pub struct Kafka {
    jars: Jars,
    folder: PathBuf,
    bootstrap: String,
    /// The processes, by node.
    children: Vec<Option<Child>>,
    memory_limit: Option<MemoryLimit>,
    /// Further arguments of the tool that formats the storage.
    format_arguments: Vec<String>,
}

impl Kafka {
    /// `nodes` brokers. Their data goes into a new folder in `folder`.
    ///
    /// # Errors
    /// Java or Maven is missing, or the folder cannot be created.
    pub fn new(folder: &Path, nodes: u16) -> Result<Kafka, Failure> {
        let jars = Jars::fetch()?;
        let port = free_ports(2 * nodes)?;
        let folder = folder.join(format!("kafka-{}", std::process::id()));
        fs::create_dir_all(&folder)?;
        let folder = folder.canonicalize()?;
        let voters: Vec<_> =
            (0..nodes).map(|id| format!("{id}@127.0.0.1:{}", port + nodes + id)).collect();
        for id in 0..nodes {
            let (client, controller) = (port + id, port + nodes + id);
            let home = folder.join(format!("node-{id}"));
            let mut properties = format!(
                "process.roles=broker,controller\nnode.id={id}\nbroker.rack=r{id}\n\
                 listeners=PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{controller}\n\
                 advertised.listeners=PLAINTEXT://127.0.0.1:{client}\n\
                 controller.listener.names=CONTROLLER\n\
                 listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT\n\
                 controller.quorum.voters={}\n\
                 log.dirs={}/data\n",
                voters.join(","),
                home.display()
            );
            for topic in ["offsets.topic", "transaction.state.log", "share.coordinator.state.topic"]
            {
                properties += &format!("{topic}.replication.factor={nodes}\n");
            }
            properties +=
                "transaction.state.log.min.isr=1\nshare.coordinator.state.topic.min.isr=1\n";
            properties += "group.initial.rebalance.delay.ms=0\n";
            // Deletes old records soon, so that they do not fill the disk.
            properties += "log.retention.check.interval.ms=2000\n";
            properties += "log.segment.delete.delay.ms=1000\n";
            fs::create_dir_all(&home)?;
            fs::write(home.join("server.properties"), properties)?;
        }
        let children = (0..nodes).map(|_| None).collect();
        let bootstrap = addresses(port, nodes);
        Ok(Kafka {
            jars,
            folder,
            bootstrap,
            children,
            memory_limit: None,
            format_arguments: Vec::new(),
        })
    }

    fn home(&self, id: usize) -> PathBuf {
        self.folder.join(format!("node-{id}"))
    }

    fn java(&self) -> Command {
        self.jars.java(&self.jars.class_path())
    }

    fn format(&self, id: usize) -> Result<(), Failure> {
        let output = self
            .java()
            .args(["kafka.tools.StorageTool", "format", "-t", CLUSTER_ID, "-c"])
            .arg(self.home(id).join("server.properties"))
            .args(&self.format_arguments)
            .output()?;
        match output.status.success() {
            true => Ok(()),
            false => Err(String::from_utf8_lossy(&output.stderr).into_owned().into()),
        }
    }

    fn spawn(&mut self, id: usize) -> Result<(), Failure> {
        if self.children[id].is_some() {
            return Ok(());
        }
        if !self.home(id).join("data").exists() {
            self.format(id)?;
        }
        let log = fs::File::create(self.home(id).join("output.txt"))?;
        // 1 GiB is Kafka's default. With a memory limit, half of it leaves room for the page cache.
        let heap = self.memory_limit.as_ref().map_or(1 << 30, |limit| limit.bytes() / 2);
        let child = self
            .java()
            .args(JVM_FLAGS)
            .args([format!("-Xms{heap}"), format!("-Xmx{heap}")])
            .arg("kafka.Kafka")
            .arg(self.home(id).join("server.properties"))
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let process = child.id();
        self.children[id] = Some(child);
        match &mut self.memory_limit {
            Some(limit) => limit.apply(process),
            None => Ok(()),
        }
    }

    fn wait_for_ports(&self) -> Result<(), Failure> {
        self.bootstrap.split(',').try_for_each(|address| wait_for_port(address, 120))
    }
}

impl Brokers for Kafka {
    fn name(&self) -> &'static str {
        "Apache Kafka 4.4.0"
    }

    fn limit_memory(&mut self, limit: MemoryLimit) {
        self.memory_limit = Some(limit);
    }

    fn secure(&mut self, certificates: &Path) -> Result<(), Failure> {
        let read = |name| fs::read_to_string(certificates.join(name));
        let (password, store) = (read("admin-password")?, self.folder.join("store.pem"));
        fs::write(&store, read("broker-key.pem")? + &read("broker.pem")?)?;
        self.format_arguments = vec![
            "--add-scram".to_owned(),
            format!("SCRAM-SHA-512=[name=admin,password={password}]"),
        ];
        let properties = format!(
            "listener.security.protocol.map=PLAINTEXT:SASL_SSL,CONTROLLER:PLAINTEXT\n\
             inter.broker.listener.name=PLAINTEXT\n\
             sasl.enabled.mechanisms=SCRAM-SHA-512\nsasl.mechanism.inter.broker.protocol=SCRAM-SHA-512\n\
             listener.name.plaintext.scram-sha-512.sasl.jaas.config=\
             org.apache.kafka.common.security.scram.ScramLoginModule required username=admin password={password};\n\
             ssl.keystore.type=PEM\nssl.keystore.location={}\n\
             ssl.truststore.type=PEM\nssl.truststore.location={}/ca.pem\n\
             authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
             super.users=User:admin;User:ANONYMOUS\n",
            store.display(),
            certificates.display()
        );
        for file in (0..self.children.len()).map(|id| self.home(id).join("server.properties")) {
            fs::write(&file, fs::read_to_string(&file)? + &properties)?;
        }
        Ok(())
    }

    fn start(&mut self) -> Result<(), Failure> {
        (0..self.children.len()).try_for_each(|id| self.spawn(id))?;
        self.wait_for_ports()
    }

    fn folder(&self) -> &Path {
        &self.folder
    }

    fn kill(&mut self) -> Result<(), Failure> {
        for mut child in self.children.iter_mut().filter_map(Option::take) {
            child.kill()?;
            child.wait()?;
        }
        Ok(())
    }

    fn kill_one(&mut self, id: i32) -> Result<(), Failure> {
        let mut child = self.children[usize::try_from(id)?].take().ok_or("it does not run")?;
        child.kill()?;
        child.wait()?;
        Ok(())
    }

    fn restart_one(&mut self, id: i32) -> Result<(), Failure> {
        self.spawn(usize::try_from(id)?)?;
        self.wait_for_ports()
    }

    fn discard(&mut self) -> Result<(), Failure> {
        self.kill()?;
        for id in 0..self.children.len() {
            let data = self.home(id).join("data");
            if data.exists() {
                fs::remove_dir_all(data)?;
            }
        }
        Ok(())
    }

    fn bootstrap(&self) -> &str {
        &self.bootstrap
    }

    fn processes(&self) -> Processes {
        let running = self.children.iter().map(|child| child.as_ref().expect("started"));
        Processes(running.map(|child| Process { id: child.id() }).collect())
    }

    fn page_cache(&self) -> &'static [(&'static str, &'static str)] {
        &[]
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        if self.kill().is_ok() {
            drop(fs::remove_dir_all(&self.folder));
        }
    }
}

/// The jars of Apache Kafka.
pub struct Jars {
    folder: PathBuf,
}

impl Jars {
    /// Fetches the jars with `tests/peers/kafka`, which stores them in the user's cache.
    ///
    /// # Errors
    /// Java or Maven is missing, or Maven Central does not respond.
    pub fn fetch() -> Result<Jars, Failure> {
        let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/peers/kafka"))
            .arg("jars")
            .env("KAFKA_VERSION", VERSION)
            .stderr(Stdio::inherit())
            .output()?;
        match output.status.success() {
            true => Ok(Jars { folder: String::from_utf8(output.stdout)?.trim_end().into() }),
            false => Err("failed to fetch Apache Kafka; it needs Java 25 and Maven".into()),
        }
    }

    /// The class path with all jars.
    pub fn class_path(&self) -> String {
        format!("{}/*", self.folder.display())
    }

    /// `java` with this class path, and with a log of warnings on stderr, as a [`child_command`].
    pub fn java(&self, class_path: &str) -> Command {
        let logging = self.folder.with_file_name("log4j2.xml");
        let mut java = child_command("java");
        java.args(["-cp", class_path]);
        // By default, the JVM ends idle compiler threads, and /proc then loses their times.
        java.arg("-XX:-UseDynamicNumberOfCompilerThreads");
        java.arg(format!("-Dlog4j2.configurationFile={}", logging.display()));
        java
    }
}
