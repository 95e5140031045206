//! What operators do with a cluster: they elect leaders, move replicas, use maintenance mode, and
//! remove brokers. The tests control real processes through the client crate, the command line,
//! HTTP and Apache Kafka's tools.

use std::process::{Command, Output};
use std::time::Duration;

use varve_client::{
    Admin, Client, ConfigChange, ConfigResource, ElectionType, ErrorCode, IsolationLevel, NewTopic,
    OffsetSpec, PartitionDescription, ProducerRecord, TopicPartition,
};
use varve_harness::batches::batch_of;
use varve_harness::clock::{now, wait_for};
use varve_harness::cluster::{Cluster, PATIENCE};
use varve_harness::http;
use varve_harness::peers::{kafka_tools, run, run_ok};
use varve_harness::process::BrokerProcess;
use varve_harness::process::binary;

const TOPIC: &str = "moved";
const LIMIT: Duration = Duration::from_secs(60);

/// A cluster with one topic, and a client for it.
struct Fixture {
    cluster: Cluster,
    runtime: tokio::runtime::Runtime,
    client: Client,
    admin: Admin,
}

impl Fixture {
    fn start(replicas: &[&[i32]], configs: &[(&str, &str)]) -> Self {
        let cluster = Cluster::temporary(3, &[]);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        let bootstrap = cluster.bootstrap();
        let client = runtime.block_on(Client::connect(&bootstrap)).unwrap();
        let admin = client.admin();
        let topic = (0..).zip(replicas).fold(NewTopic::new(TOPIC), |topic, (number, replicas)| {
            topic.assignment(number, replicas.to_vec())
        });
        let topic = configs.iter().fold(topic, |topic, (key, value)| topic.config(*key, *value));
        runtime.block_on(admin.create_topic(topic)).unwrap();
        Self { cluster, runtime, client, admin }
    }

    /// Writes records and waits until they are acknowledged.
    fn produce(&self, count: usize) {
        self.runtime.block_on(async {
            let producer = self.client.producer().build().await.unwrap();
            for number in 0..count {
                let record = ProducerRecord::new(TOPIC, format!("record {number}")).partition(0);
                producer.send(record).await.unwrap();
            }
            producer.close().await.unwrap();
        });
    }

    fn partition(&self, number: i32) -> PartitionDescription {
        let described = self.runtime.block_on(self.admin.describe_topic_partitions(&[TOPIC]));
        let topic = described.unwrap().pop().unwrap().1.unwrap();
        topic.partitions.into_iter().find(|one| one.partition == number).unwrap()
    }

    #[track_caller]
    fn wait(&self, what: &str, condition: impl Fn(&PartitionDescription) -> bool) {
        wait_for(what, PATIENCE, || {
            let partition = self.partition(0);
            condition(&partition).then_some(())
        });
    }

    /// Waits until all brokers have the same metadata.
    fn settle(&self) {
        wait_for("equal metadata", PATIENCE, || {
            let describe = |broker: &BrokerProcess| {
                let metrics = http::get(broker.http(), "/metrics").1;
                let value = |name| {
                    let mut lines = metrics.lines();
                    lines.find_map(|line| line.strip_prefix(name)).map(str::to_owned)
                };
                (value("varve_raft_applied_index "), value("varve_raft_last_log_index "))
            };
            let all: Vec<_> = self.cluster.brokers().iter().map(describe).collect();
            let first = &all[0].0;
            let is_equal = all.iter().all(|(applied, last)| applied == first && last == first);
            (first.is_some() && is_equal).then_some(())
        });
    }

    fn elect(&self, election: ElectionType) -> Option<ErrorCode> {
        let at = [TopicPartition::new(TOPIC, 0)];
        let results = self.runtime.block_on(self.admin.elect_leaders(election, Some(&at)));
        results.unwrap().pop().unwrap().1.err().map(|error| error.code().unwrap())
    }

    fn reassign(&self, replicas: Option<&[i32]>) -> Option<ErrorCode> {
        let changes = [(TopicPartition::new(TOPIC, 0), replicas.map(<[i32]>::to_vec))];
        let results = self.runtime.block_on(self.admin.alter_reassignments(&changes));
        results.unwrap().pop().unwrap().1.err().map(|error| error.code().unwrap())
    }

    fn moves(&self) -> usize {
        self.runtime.block_on(self.admin.list_reassignments()).unwrap().len()
    }

    /// `varve cluster …`
    fn varve(&self, arguments: &[&str]) -> Output {
        let mut command = Command::new(binary());
        command.args(["--brokers", &self.cluster.bootstrap(), "cluster"]).args(arguments);
        run(&mut command, b"", LIMIT)
    }

    #[track_caller]
    fn check(&self, arguments: &[&str], code: i32, words: &str) {
        let output = self.varve(arguments);
        let text =
            String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(code), "{arguments:?}: {text}");
        assert!(text.contains(words), "{arguments:?}: {text}");
    }
}

#[test]
fn replicas_move_and_moves_are_cancelled() {
    let fixture = Fixture::start(&[&[1, 2]], &[]);
    fixture.produce(100);
    assert_eq!(fixture.reassign(None), Some(ErrorCode::NoReassignmentInProgress));
    assert_eq!(fixture.reassign(Some(&[9])), Some(ErrorCode::InvalidReplicaAssignment));
    assert_eq!(fixture.reassign(Some(&[3, 2])), None);
    fixture.wait("the move", |one| one.replicas == [3, 2] && one.isr.len() == 2);
    assert_eq!(fixture.moves(), 0);
    fixture.wait("its leader", |one| one.leader == Some(3) && one.leader_epoch > 0);
    fixture.produce(100);
    // A throttle slows the reassignment down, so that it can be cancelled.
    let throttle = ConfigChange::set("leader.replication.throttled.rate", "1");
    let named = ConfigChange::set("leader.replication.throttled.replicas", "*");
    let alter = |resource, change| {
        fixture.runtime.block_on(fixture.admin.alter_config(&resource, &[change], false)).unwrap();
    };
    alter(ConfigResource::Topic(TOPIC.to_owned()), named);
    alter(ConfigResource::Cluster, throttle);
    fixture.settle();
    assert_eq!(fixture.reassign(Some(&[1, 2])), None);
    fixture.wait("the added replica", |one| one.replicas == [1, 2, 3]);
    fixture.check(&["partitions", "move-status"], 0, "1 move running");
    assert_eq!(fixture.reassign(None), None);
    fixture.wait("the end of the move", |one| one.replicas == [2, 3]);
    assert_eq!(fixture.moves(), 0);
    // Without the throttle, the reassignment completes.
    assert_eq!(fixture.reassign(Some(&[1, 2])), None);
    alter(ConfigResource::Cluster, ConfigChange::delete("leader.replication.throttled.rate"));
    fixture.wait("the second move", |one| one.replicas == [1, 2] && one.isr.len() == 2);
    // The client must not keep asking the former leader. That would take the whole timeout of the
    // call, a minute.
    let began = now();
    let ends = fixture.runtime.block_on(async {
        let at = [(TopicPartition::new(TOPIC, 0), OffsetSpec::Latest)];
        fixture.admin.list_offsets(&at, IsolationLevel::ReadUncommitted).await.unwrap()
    });
    assert_eq!(ends[0].1.as_ref().unwrap().offset, 200, "records are lost");
    assert!(now() - began < PATIENCE / 2, "it took {:?}", now() - began);
}

#[test]
fn leaders_are_elected_on_request() {
    let mut fixture = Fixture::start(&[&[1, 2]], &[("min.insync.replicas", "2")]);
    fixture.produce(10);
    assert_eq!(fixture.elect(ElectionType::Preferred), Some(ErrorCode::ElectionNotNeeded));
    assert_eq!(fixture.elect(ElectionType::Unclean), Some(ErrorCode::ElectionNotNeeded));
    // Broker 2 leaves the ISR, which commits nothing without it. It therefore remains an eligible
    // leader.
    fixture.cluster.broker(2).kill();
    fixture.wait("broker 2 is eligible", |one| one.isr == [1] && one.eligible == [2]);
    fixture.check(&["health"], 10, "1 broker is down");
    fixture.cluster.broker(2).restart();
    fixture.wait("broker 2 is in sync", |one| one.isr.len() == 2 && one.eligible.is_empty());
    // The only replica with all records is dead. The other one becomes the leader only through an
    // unclean election.
    let change = ConfigChange::set("min.insync.replicas", "1");
    let resource = ConfigResource::Topic(TOPIC.to_owned());
    fixture.runtime.block_on(fixture.admin.alter_config(&resource, &[change], false)).unwrap();
    fixture.cluster.broker(2).kill();
    fixture.wait("broker 1 is alone", |one| one.isr == [1] && one.eligible.is_empty());
    fixture.produce(10);
    let began = fixture.cluster.broker(2).begin_restart();
    fixture.cluster.broker(1).kill();
    *fixture.cluster.broker(2) = began.wait();
    // Either broker 2 was in sync again before broker 1 failed, or there is no leader.
    fixture.wait("the end of broker 1", |one| one.leader != Some(1));
    if fixture.partition(0).leader.is_none() {
        assert_eq!(
            fixture.elect(ElectionType::Preferred),
            Some(ErrorCode::PreferredLeaderNotAvailable)
        );
        fixture.check(&["partitions", "--leaderless"], 0, TOPIC);
        fixture.check(&["partitions", "elect", TOPIC, "--unclean", "--yes"], 0, "ELECTED");
        fixture.wait("broker 2 leads", |one| one.leader == Some(2));
    }
}

#[test]
fn a_broker_is_put_into_maintenance_drained_and_removed() {
    let mut fixture = Fixture::start(&[&[1, 2, 3]], &[("min.insync.replicas", "2")]);
    let narrow =
        NewTopic::new("narrow").assignment(0, vec![1, 3]).config("min.insync.replicas", "2");
    fixture.runtime.block_on(fixture.admin.create_topic(narrow)).unwrap();
    fixture.check(&["health"], 0, "yes");
    fixture.check(&["quorum"], 0, "MEMBERS");
    fixture.check(&["safe-to-stop", "1"], 10, "narrow/0");
    fixture.check(&["safe-to-stop", "9"], 1, "not registered");
    fixture.check(&["maintenance", "enter", "1"], 0, "in maintenance");
    fixture.wait("others lead", |one| one.leader == Some(2) && one.isr.len() == 3);
    fixture.check(&["maintenance", "status", "1"], 0, "yes");
    // Maintenance mode survives a restart.
    assert!(fixture.cluster.broker(1).terminate().success());
    fixture.cluster.broker(1).restart();
    fixture.wait("it is in sync", |one| one.isr.len() == 3);
    fixture.check(&["maintenance", "status", "1"], 0, "yes");
    fixture.check(&["maintenance", "leave", "1"], 0, "no longer in maintenance");
    fixture.wait("it leads again", |one| one.leader == Some(1));

    // A fourth broker takes over the replicas of the third one.
    assert_eq!(fixture.cluster.join(&[]), 4);
    fixture.produce(50);
    fixture.check(&["brokers"], 0, "rack-4");
    fixture.check(&["brokers", "remove", "3", "--yes"], 1, "alive");
    fixture.check(&["brokers", "drain", "3"], 0, "[1 2 4]");
    fixture.wait("the drained broker holds nothing", |one| one.replicas == [1, 2, 4]);
    fixture.wait("all are in sync", |one| one.isr.len() == 3);
    fixture.check(&["safe-to-stop", "3"], 0, "can be stopped");
    let health = http::get(fixture.cluster.broker(2).http(), "/v1/cluster/health");
    assert_eq!(health.0, 200, "{}", health.1);
    assert_eq!(http::get(fixture.cluster.broker(2).http(), "/v1/brokers/3/safe-to-stop").0, 200);
    assert!(fixture.cluster.broker(3).terminate().success());
    let metrics = wait_for("the broker to be fenced", PATIENCE, || {
        let metrics = http::get(fixture.cluster.broker(2).http(), "/metrics").1;
        metrics.contains("varve_cluster_brokers{state=\"down\"} 1").then_some(metrics)
    });
    assert!(
        metrics.contains("varve_cluster_partitions{state=\"under_replicated\"} 0"),
        "{metrics}"
    );
    // The client processes its connections only while it awaits something. A change that it sends
    // on a connection that broker 3 has closed may or may not have been applied, and is not
    // retried.
    fixture.runtime.block_on(fixture.admin.describe_quorum()).unwrap();
    let rejected = fixture.runtime.block_on(fixture.admin.unregister_broker(3)).unwrap_err();
    assert!(rejected.to_string().contains("varve cluster brokers decommission 3"), "{rejected}");
    fixture.check(&["brokers", "remove", "3", "--yes"], 1, "--allow-even");
    fixture.check(
        &["brokers", "remove", "3", "--yes", "--allow-even"],
        0,
        "removed from the cluster",
    );
    // Meanwhile, broker 3 leaves the learners of the quorum, and only one change is possible at a
    // time.
    wait_for("broker 4 to vote", PATIENCE, || {
        let output = fixture.varve(&["quorum", "add-voter", "4"]);
        let words = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success() || words.contains("try again"), "{words}");
        output.status.success().then_some(())
    });
    fixture.check(&["quorum"], 0, "leader");
    let brokers = fixture.varve(&["brokers", "--format", "json"]);
    let brokers = String::from_utf8_lossy(&brokers.stdout);
    assert!(!brokers.contains("\"id\": 3"), "{brokers}");
}

/// Acknowledgements use the current racks, not those at the creation of the partition.
#[test]
fn acknowledgements_use_the_current_racks() {
    let configs = [("min.insync.replicas", "2"), ("min.insync.domains", "2")];
    let mut fixture = Fixture::start(&[&[1, 2]], &configs);
    fixture.produce(5);
    fixture.cluster.broker(2).kill();
    fixture.wait("one is left", |one| one.isr.len() == 1);
    fixture.cluster.broker(2).set("rack", "\"rack-1\"");
    fixture.cluster.broker(2).restart();
    fixture.wait("two in one rack", |one| one.isr.len() == 2 && one.leader == Some(1));
    let rejected = fixture.cluster.broker(1).connect().produce(TOPIC, 0, batch_of("once")).unwrap();
    assert_eq!(rejected.error_code, ErrorCode::NotEnoughReplicas.code(), "{rejected:?}");
    fixture.check(&["brokers"], 0, "rack-1");
    fixture.cluster.broker(2).kill();
    fixture.cluster.broker(2).set("rack", "\"rack-2\"");
    fixture.cluster.broker(2).restart();
    fixture.wait("two in two racks", |one| one.isr.len() == 2);
    fixture.produce(5);
}

#[test]
fn kafkas_tools_elect_and_move() {
    let Some(kafka) = kafka_tools("control::kafkas_tools_elect_and_move") else { return };
    let fixture = Fixture::start(&[&[1, 2]], &[]);
    fixture.produce(10);
    let bootstrap = fixture.cluster.bootstrap();
    let tool = |class: &str, arguments: &[&str]| {
        let mut command = Command::new(&kafka);
        command.arg("tool").arg(format!("org.apache.kafka.{class}"));
        command.args(["--bootstrap-server", &bootstrap]).args(arguments);
        run_ok(&mut command, b"", LIMIT)
    };
    let folder = tempfile::tempdir().unwrap();
    let plan = folder.path().join("plan.json");
    let write = |text: &str| std::fs::write(&plan, text).unwrap();
    let file = plan.to_str().unwrap();
    write(
        "{\"version\":1,\"partitions\":[{\"topic\":\"moved\",\"partition\":0,\
         \"replicas\":[3,2],\"log_dirs\":[\"any\",\"any\"]}]}",
    );
    let reassign = "tools.reassign.ReassignPartitionsCommand";
    tool(reassign, &["--reassignment-json-file", file, "--execute", "--throttle", "10000000"]);
    fixture.wait("the move", |one| one.replicas == [3, 2] && one.isr.len() == 2);
    let verified = tool(reassign, &["--reassignment-json-file", file, "--verify"]);
    assert!(verified.contains("is completed"), "{verified}");
    assert_eq!(fixture.reassign(Some(&[2, 3])), None);
    let elect = ["--topic", TOPIC, "--partition", "0", "--election-type", "preferred"];
    let elected = tool("tools.LeaderElectionCommand", &elect);
    // On a slow machine, the controller may have restored the preferred leader before the tool
    // starts.
    let messages = ["Successfully completed leader election", "Valid replica already elected"];
    assert!(messages.iter().any(|message| elected.contains(message)), "{elected}");
    assert_eq!(fixture.partition(0).leader, Some(2));
    let quorum = tool("tools.MetadataQuorumCommand", &["describe", "--status"]);
    assert!(quorum.contains("LeaderId:") && quorum.contains("CurrentVoters:"), "{quorum}");
}
