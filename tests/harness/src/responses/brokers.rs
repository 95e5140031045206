//! The two brokers, with the same settings.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use varve_protocol::messages::offset_fetch::OffsetFetchRequestGroup;
use varve_protocol::messages::{FindCoordinatorRequest, OffsetFetchRequest};

use super::requests::init_producer_id;
use crate::clock::wait_for;
use crate::connection::Connection;
use crate::ports::free_port_with;
use crate::process::BrokerProcess;

/// The settings of varve that differ from its defaults. `tests/peers/kafka` sets the same numbers of
/// partitions.
const VARVE_SETTINGS: [(&str, &str); 4] = [
    ("auto_create_topics", "false"),
    ("groups.offsets_partitions", "5"),
    ("transactions.state_partitions", "5"),
    ("transactions.timeout_max_ms", "\"15m\""),
];
const KAFKA_SETTINGS: [&str; 5] = [
    "auto.create.topics.enable=false",
    "group.consumer.assignment.interval.ms=0",
    "group.share.assignment.interval.ms=0",
    "share.coordinator.state.topic.num.partitions=1",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms=200",
];
/// How long the coordinators may take to load their first partitions.
const COORDINATOR_LIMIT: Duration = Duration::from_secs(60);
/// With this many ids, each partition of the coordinators has at least one of them.
const COORDINATED_IDS: usize = 10;
/// `tests/peers/kafka` uses the port that is this much higher for the controller.
const CONTROLLER_PORT_DISTANCE: u16 = 5_000;

pub(super) fn start_varve(folder: &Path, further: &[(&str, &str)]) -> BrokerProcess {
    BrokerProcess::start(&folder.join("varve"), &[&VARVE_SETTINGS, further].concat())
}

/// An Apache Kafka with one node. It ends when it is dropped.
#[derive(Debug)]
pub(super) struct Kafka {
    folder: PathBuf,
    pub(super) address: SocketAddr,
}

impl Kafka {
    /// Starts a broker with these further properties.
    ///
    /// # Errors
    /// Apache Kafka is not available on this machine.
    pub(super) fn start(folder: &Path, further: &[&str]) -> Result<Self, String> {
        let fetched = script().arg("jars").stdout(Stdio::null()).output();
        let fetched = fetched.map_err(|error| format!("tests/peers/kafka: {error}"))?;
        if !fetched.status.success() {
            return Err(String::from_utf8_lossy(&fetched.stderr).trim().to_owned());
        }
        let folder = folder.join("kafka");
        fs::create_dir_all(&folder).expect("the folder of Kafka can be created");
        let address =
            SocketAddr::from((Ipv4Addr::LOCALHOST, free_port_with(&[CONTROLLER_PORT_DISTANCE])));
        let broker = Self { folder, address };
        let mut start = script();
        start.arg("start").arg(&broker.folder).arg(address.port().to_string());
        let started = start.args(KAFKA_SETTINGS).args(further).stdout(Stdio::null()).status();
        assert!(started.is_ok_and(|status| status.success()), "Apache Kafka did not start");
        Ok(broker)
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        let _ = script().arg("stop").arg(&self.folder).status();
    }
}

fn script() -> Command {
    Command::new(crate::peers::script("kafka"))
}

/// Coordinators create their topics when they are first used. Until they are ready, they reject all
/// requests.
pub(super) fn wait_for_coordinators(connection: &mut Connection) {
    for index in 0..COORDINATED_IDS {
        let id = format!("coordinated-{index}");
        let producer = init_producer_id(Some(&id));
        let group = OffsetFetchRequestGroup { group_id: id.clone(), ..Default::default() };
        let offsets = OffsetFetchRequest { groups: vec![group], ..Default::default() };
        wait_for("the coordinators", COORDINATOR_LIMIT, || {
            for key_type in [0, 1] {
                let find =
                    FindCoordinatorRequest { key: id.clone(), key_type, ..Default::default() };
                let found = connection.call(2, &find).expect("a response");
                (found.error_code == 0).then_some(())?;
            }
            let started = connection.call(4, &producer).expect("a response");
            let fetched = connection.call(8, &offsets).expect("a response");
            (started.error_code == 0 && fetched.groups[0].error_code == 0).then_some(())
        });
    }
}
