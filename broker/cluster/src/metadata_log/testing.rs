//! Metadata that runs with a log in memory and a host that records all calls. For tests.
#![allow(clippy::unwrap_used, reason = "only tests use it")]

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use parking_lot::Mutex;
use varve_controller::plan::{plan_create_topic, plan_register_broker};
use varve_controller::{BrokerRegistration, NewTopic, PlanSettings};
use varve_metadata::record::{ClusterIdRecord, MetadataRecord};
use varve_metadata::topic_config::{PartitionConfig, StaticConfig};
use varve_metadata::{Delta, Endpoint, MetadataImage, decode_batch};
use varve_partition::shard::{
    HostError, HostFuture, HostResults, HostedLog, PartitionHost, PartitionRole, RemovalCause,
    RemovedReplica,
};
use varve_protocol::release::Release;
use varve_protocol::vocabulary::{BrokerId, DirectoryId, IncarnationId, TopicId, TopicIdPartition};
use varve_replication::quorum::{
    HardState, LogEntry, Payload, Persist, QuorumOptions, QuorumSnapshot, RecoveredQuorum,
};
use varve_storage::LogConfig;

use crate::metadata_log::start::NoTransport;
use crate::metadata_log::store::{AppendError, QuorumLog, RecoveredMetadata};
use crate::metadata_log::{MetadataHandle, MetadataOptions, OpenedMetadata};

/// A log in memory. `fails` makes all later appends fail, and `is_full` rejects new entries.
#[derive(Debug, Clone, Default)]
pub struct MemoryLog {
    pub shared: Arc<Mutex<MemoryLogState>>,
}

#[derive(Debug, Default)]
pub struct MemoryLogState {
    pub records: Vec<MetadataRecord>,
    pub entries: Vec<LogEntry>,
    pub hard_state: Option<HardState>,
    pub syncs: usize,
    pub fails: bool,
    /// Another part of the broker has found that the data directory has failed.
    pub(crate) has_failed_directory: bool,
    pub is_full: bool,
    /// This number of writes fail for lack of space, although it was reserved.
    pub(crate) full_writes: usize,
}

impl MemoryLog {
    pub fn image(&self) -> MetadataImage {
        let mut image = MetadataImage::default();
        image.apply_all(&self.shared.lock().records).unwrap();
        image
    }
}

impl QuorumLog for MemoryLog {
    fn reserve(&mut self, _: usize) -> Result<(), AppendError> {
        let state = self.shared.lock();
        if state.has_failed_directory {
            return Err(AppendError::Failed("the data directory failed".to_owned()));
        }
        if state.is_full { Err(AppendError::Full) } else { Ok(()) }
    }

    fn persist(&mut self, persist: &Persist) -> Result<(), AppendError> {
        let mut state = self.shared.lock();
        if state.fails {
            return Err(AppendError::Failed("the disk is gone".to_owned()));
        }
        if state.full_writes > 0 {
            state.full_writes -= 1;
            return Err(AppendError::Full);
        }
        for entry in &persist.entries {
            state.entries.push(entry.clone());
            if let Payload::Data(data) = &entry.payload {
                state.records.extend(decode_batch(data).unwrap());
            }
        }
        state.hard_state = persist.hard_state.or(state.hard_state);
        state.syncs += 1;
        Ok(())
    }

    fn adopt_voters(&mut self, _: &[BrokerId], _: &HardState) -> Result<(), AppendError> {
        Ok(())
    }

    fn discard(&mut self, _: &HardState) -> Result<(), AppendError> {
        unreachable!("a single broker does not diverge")
    }

    fn is_snapshot_due(&self) -> bool {
        false
    }

    fn compact(&mut self, _: &QuorumSnapshot) -> Result<(), AppendError> {
        Ok(())
    }
}

/// A host that only records calls. `rejects` makes the creation and deletion of logs fail.
#[derive(Debug, Default)]
pub struct MemoryHost {
    pub logs: Mutex<BTreeMap<TopicIdPartition, Arc<LogConfig>>>,
    pub rejects: Mutex<bool>,
    /// The logs that received a role.
    pub led: Mutex<BTreeSet<TopicIdPartition>>,
    pub set_aside: Mutex<Vec<TopicIdPartition>>,
    /// The logs that were reported as missing.
    pub missing: Mutex<Vec<TopicIdPartition>>,
    /// The most logs that were created or deleted by one call.
    pub(crate) at_once_max: Mutex<usize>,
}

impl MemoryHost {
    fn note_call(&self, logs: usize) {
        let mut at_once_max = self.at_once_max.lock();
        *at_once_max = logs.max(*at_once_max);
    }
}

impl PartitionHost for MemoryHost {
    fn create(&self, logs: Vec<HostedLog>) -> HostResults<'_> {
        self.note_call(logs.len());
        Box::pin(async move {
            if *self.rejects.lock() {
                return logs.iter().map(|_| Err(HostError("no space left".to_owned()))).collect();
            }
            let insert = |log: HostedLog| {
                self.logs.lock().insert(log.partition, log.config.log);
                Ok(())
            };
            logs.into_iter().map(insert).collect()
        })
    }

    fn delete(&self, replicas: Vec<RemovedReplica>) -> HostResults<'_> {
        self.note_call(replicas.len());
        Box::pin(async move {
            let remove = |RemovedReplica { partition, cause, .. }| {
                if cause == RemovalCause::Unknown {
                    self.set_aside.lock().extend([partition]);
                }
                if *self.rejects.lock() {
                    return Err(HostError("no space left".to_owned()));
                }
                self.logs.lock().remove(&partition);
                Ok(())
            };
            replicas.into_iter().map(remove).collect()
        })
    }

    fn report_missing(&self, partitions: Vec<TopicIdPartition>) -> HostResults<'_> {
        self.missing.lock().extend(&partitions);
        Box::pin(async move { vec![Ok(()); partitions.len()] })
    }

    fn report_complete(&self) -> HostFuture<'_, ()> {
        Box::pin(async {})
    }

    fn set_config(&self, configs: Vec<(TopicIdPartition, PartitionConfig)>) -> HostResults<'_> {
        Box::pin(async move {
            let set = |(partition, PartitionConfig { log, .. })| {
                let found = self.logs.lock().insert(partition, log).is_some();
                if found { Ok(()) } else { Err(HostError("no such log".to_owned())) }
            };
            configs.into_iter().map(set).collect()
        })
    }

    fn set_roles(&self, roles: Vec<PartitionRole>) -> HostResults<'_> {
        Box::pin(async move {
            let is_here = |role: PartitionRole| {
                let found = self.logs.lock().contains_key(&role.partition);
                if found {
                    self.led.lock().insert(role.partition);
                }
                if found { Ok(()) } else { Err(HostError("no such log".to_owned())) }
            };
            roles.into_iter().map(is_here).collect()
        })
    }

    fn list(&self) -> Vec<TopicIdPartition> {
        self.logs.lock().keys().copied().collect()
    }
}

/// Runs `script` with a topic `odd-a` of two partitions.
pub fn with_topic<F: Future<Output = ()>>(script: impl FnOnce(MetadataHandle) -> F) {
    with_metadata(&MemoryLog::default(), &Arc::new(MemoryHost::default()), async |handle| {
        let topic = NewTopic { partition_count: Some(2), ..NewTopic::named("odd-a") };
        handle.create_topics(vec![topic], false).await.unwrap().remove(0).unwrap();
        script(handle).await;
    });
}

/// Runs `script` against metadata on `log` and `host`; ends it cleanly.
pub fn with_metadata<F: Future<Output = ()>>(
    log: &MemoryLog,
    host: &Arc<MemoryHost>,
    script: impl FnOnce(MetadataHandle) -> F,
) {
    with_metadata_of(log, host, StaticConfig::default(), script);
}

/// Like [`with_metadata`], with settings from the broker's configuration file.
pub fn with_metadata_of<F: Future<Output = ()>>(
    log: &MemoryLog,
    host: &Arc<MemoryHost>,
    fixed: StaticConfig,
    script: impl FnOnce(MetadataHandle) -> F,
) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let settings = PlanSettings { fixed, ..PlanSettings::default() };
    let quorum = QuorumOptions {
        id: BrokerId(1),
        voters: vec![BrokerId(1)],
        configured_voters: Vec::new(),
        election_ticks: 10,
        heartbeat_ticks: 2,
        seed: 1,
    };
    let registration = registration(1, None);
    let options = MetadataOptions {
        registration,
        settings,
        quorum,
        cluster_id: None,
        is_alone: true,
        fsync_duration: Arc::default(),
        snapshot_bytes_min: 0,
        observer: None,
    };
    let recovered = {
        let state = log.shared.lock();
        let hard_state = state.hard_state;
        let entries = state.entries.clone();
        let quorum = RecoveredQuorum { hard_state, snapshot: None, entries };
        RecoveredMetadata {
            quorum,
            image: MetadataImage::default(),
            cluster_id: None,
            addresses: BTreeMap::new(),
        }
    };
    let opened = OpenedMetadata::new(Box::new(log.clone()), recovered, options);
    let mut next = 1_000 * log.shared.lock().records.len() as u128;
    let ids = Box::new(move || {
        next += 1;
        next
    });
    let started = opened.start(Arc::new(NoTransport), ids).unwrap();
    let writer = started.writer;
    std::thread::scope(|threads| {
        let own = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
        threads.spawn(move || own.block_on(writer.run()));
        runtime.block_on(async {
            let publisher = started.publisher.run(host.clone());
            let handle = started.handle;
            let script = async {
                let ending = handle.clone();
                script(handle).await;
                ending.shutdown().await;
            };
            tokio::join!(publisher, script);
        });
    });
}

pub(super) fn registration(id: i32, rack: Option<&str>) -> BrokerRegistration {
    BrokerRegistration {
        id: BrokerId(id),
        incarnation: IncarnationId(u128::try_from(id).unwrap() + 7),
        rack: rack.map(str::to_owned),
        endpoints: vec![Endpoint {
            listener: "kafka".to_owned(),
            host: "127.0.0.1".to_owned(),
            port: 9092,
        }],
        directory: DirectoryId(u128::try_from(id).unwrap() + 70),
        release: Release::default(),
    }
}

/// An image with brokers 1 to `brokers`, and topics `(name, partitions)` with ids 1, 2, 3 …
pub fn image_with(brokers: i32, topics: &[(&str, i32)]) -> MetadataImage {
    let mut image = MetadataImage::default();
    apply(&mut image, &[ClusterIdRecord { id: "MkU3OEVBNTcwNTJENDM2Qg".to_owned() }.into()]);
    for id in 1..=brokers {
        let rack = format!("r{id}");
        let records = plan_register_broker(&image, &registration(id, Some(&rack)));
        apply(&mut image, &records);
    }
    for (id, (name, partitions)) in (1..).zip(topics) {
        let request = NewTopic { partition_count: Some(*partitions), ..NewTopic::named(*name) };
        let planned =
            plan_create_topic(&image, &PlanSettings::default(), &request, TopicId(id)).unwrap();
        apply(&mut image, &planned.records);
    }
    image
}

pub(super) fn apply(image: &mut MetadataImage, records: &[MetadataRecord]) -> Delta {
    image.apply_all(records).unwrap()
}
