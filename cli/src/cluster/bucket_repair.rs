//! `varve cluster backup repair`: finds the damage in a bucket, and applies the remedies that lose the least.
//!
//! It works in stages, because each one shows what the next one has to do: the backups that block the cluster, the
//! objects in a copy, and then each damaged partition. Every stage prints its plan, and asks.

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use tokio::time::{sleep, timeout};
use varve_client::backups::{BackupDescription, BackupTopic, ListedBackup};
use varve_client::{
    Admin, ConfigChange, ConfigResource, ElectionType, PartitionDescription, TopicPartition,
};
use varve_inspect::ask_each;
use varve_inspect::timestamp::readable;
use varve_inspect::units::plural;
use varve_metadata::topic_config::{REMOTE_COPY_DISABLE, REMOTE_SKIP_DAMAGED};

use super::backups::{DAMAGED, back_up, first_failure};
use crate::confirmation::{ConfirmArgs, Confirmation, Risk};
use crate::connection::ConnectionArgs;
use crate::exit::CliError;
use crate::output::{print_note, print_text};

/// Brokers write the lost manifests in their caches again within this time.
const SELF_REPAIR_DELAY: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A manifest that is put back or trimmed away can reveal further damage.
const ROUNDS_MAX: usize = 4;

#[derive(Debug, clap::Args)]
pub(crate) struct RepairArgs {
    /// A copy of the bucket, from which missing and corrupt objects are put back first
    #[arg(long, value_name = "URL")]
    from: Option<String>,
    /// Confirm that a bucket without any backup has lost its objects, and is not just unmounted
    #[arg(long)]
    accept_empty_bucket: bool,
    /// How long to wait for each step, in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 1_000)]
    wait: u32,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// What is known about a partition whose objects are missing or corrupt.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Damage {
    at: TopicPartition,
    log_start: i64,
    /// The unreadable offsets, in ascending order. Invariant: not empty.
    ranges: Vec<Range<i64>>,
    /// Whether the replicas keep all records.
    is_copy: bool,
    is_upload_disabled: bool,
    /// Whether a replica waits for the damaged objects.
    is_loading: bool,
    replicas: Vec<i32>,
    leader: Option<i32>,
    /// The in-sync replicas, and the first offsets on their disks.
    local_starts: Vec<(i32, i64)>,
    /// The replicas that cannot take over and upload, and the offsets on their disks. `None` if one has not answered.
    other_logs: Vec<(i32, Option<Range<i64>>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Remedy {
    /// The partition continues without the objects that it cannot load.
    Skip,
    /// This replica has older records than the leader.
    Lead(i32),
    EnableUploads,
    /// No replica has the damaged records below this offset.
    Trim(i64),
    Upload,
}

impl Remedy {
    fn loses_records(&self) -> bool {
        matches!(self, Self::Skip | Self::Trim(_))
    }
}

impl Damage {
    /// Empty if the partition has no leader.
    fn choose_remedies(&self) -> Vec<Remedy> {
        if self.is_loading {
            return vec![Remedy::Skip];
        }
        let leader = self.local_starts.iter().find(|(id, _)| Some(*id) == self.leader);
        let Some(&(_, mut start)) = leader else { return Vec::new() };
        let mut remedies = Vec::new();
        let mut trim = self.trim_offset(start);
        for &(id, earlier) in &self.local_starts {
            if self.trim_offset(earlier) < trim {
                remedies = vec![Remedy::Lead(id)];
                start = earlier;
                trim = self.trim_offset(start);
            }
        }
        remedies.extend(trim.map(Remedy::Trim));
        if self.is_copy || self.ranges.iter().any(|range| range.end > start) {
            remedies.extend(self.is_upload_disabled.then_some(Remedy::EnableUploads));
            remedies.push(Remedy::Upload);
        }
        remedies
    }

    /// A replica that may have records which these remedies give up.
    fn possible_source(&self, remedies: &[Remedy]) -> Option<i32> {
        let may_have_records = |log: &Range<i64>| {
            remedies.iter().any(|remedy| match *remedy {
                Remedy::Skip => {
                    self.ranges.iter().any(|lost| lost.start.max(log.start) < lost.end.min(log.end))
                }
                Remedy::Trim(end) => self.trim_offset(log.start) < Some(end),
                Remedy::Lead(_) | Remedy::EnableUploads | Remedy::Upload => false,
            })
        };
        let loses = remedies.iter().any(Remedy::loses_records);
        let mut others = self.other_logs.iter().filter(|_| loses);
        others.find(|(_, log)| log.as_ref().is_none_or(may_have_records)).map(|(id, _)| *id)
    }

    /// What the operator must do first, if a remedy would give up records that a replica may have.
    fn obstacle(&self, remedies: &[Remedy]) -> Option<String> {
        let id = self.possible_source(remedies)?;
        let step = match self.leader.filter(|_| self.is_loading) {
            Some(leader) => format!("start it, and stop broker {leader} so that broker {id} leads"),
            None => "repeat this when it is in sync".to_owned(),
        };
        Some(format!(
            "broker {id} may have these records; {step}. To give them up, remove its replica with varve cluster partitions move"
        ))
    }

    /// The lowest start from which a leader with this local start has every damaged record. `None` if it has all.
    fn trim_offset(&self, local_start: i64) -> Option<i64> {
        let last = self.ranges.iter().rfind(|range| range.start < local_start)?;
        (!self.is_copy).then_some(last.end.min(local_start))
    }

    fn explain(&self, remedy: &Remedy) -> String {
        match *remedy {
            Remedy::Skip => format!(
                "continue without the damaged objects, by setting {REMOTE_SKIP_DAMAGED} meanwhile; LOSES their records, so keys \
                 can have older values and retries can be duplicates; an older backup may have them"
            ),
            Remedy::Lead(id) => {
                format!("let broker {id} lead, which has older records; loses nothing")
            }
            Remedy::EnableUploads => {
                format!("set {REMOTE_COPY_DISABLE}=false, which stays set; loses nothing")
            }
            Remedy::Trim(end) => {
                let damaged: i64 =
                    self.ranges.iter().map(|range| (range.end.min(end) - range.start).max(0)).sum();
                format!(
                    "delete the records before offset {end}; LOSES {}, of which at least {} can still be read",
                    plural(end - self.log_start, "offset"),
                    end - self.log_start - damaged
                )
            }
            Remedy::Upload => "the leader uploads its records again; loses nothing".to_owned(),
        }
    }
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let TopicPartition { topic, partition } = &self.at;
        let last = self.ranges[self.ranges.len() - 1].end - 1;
        write!(
            f,
            "{topic}/{partition} is damaged between the offsets {} and {last}",
            self.ranges[0].start
        )
    }
}

/// One run of the command.
struct Repair<'a> {
    connection: &'a ConnectionArgs,
    admin: &'a Admin,
    arguments: &'a RepairArgs,
}

pub(super) async fn run(
    connection: &ConnectionArgs,
    admin: &Admin,
    arguments: &RepairArgs,
) -> Result<(), CliError> {
    let repair = Repair { connection, admin, arguments };
    repair.repair_backups().await?;
    if let Some(url) = &arguments.from {
        repair.put_back(url).await?;
    }
    let mut earlier = Vec::new();
    for _ in 0..ROUNDS_MAX {
        let damaged = repair.find_damage().await?;
        if damaged.is_empty() {
            if !arguments.confirm.dry_run {
                back_up(admin, repair.patience()).await?;
            }
            return print_text(
                "the bucket has all objects; varve cluster backup verify also checks their content",
            );
        }
        if damaged == earlier {
            break;
        }
        repair.repair_partitions(&damaged).await?;
        earlier = damaged;
    }
    for damage in &earlier {
        let TopicPartition { topic, partition } = &damage.at;
        let end = damage.ranges[damage.ranges.len() - 1].end;
        print_note(&format!(
            "{damage}; if its leader cannot read them either, give them up with: \
             varve topic trim-prefix {topic} -p {partition} --offset {end}"
        ));
    }
    let cause = first_failure(admin).await;
    print_note(&format!(
        "the damage remains: {}",
        cause.as_deref().unwrap_or("see varve cluster health")
    ));
    Err(CliError::reported(DAMAGED))
}

impl Repair<'_> {
    fn patience(&self) -> Duration {
        Duration::from_secs(self.arguments.wait.into())
    }

    async fn ask(&self, plan: &[String], risk: Risk) -> Result<(), CliError> {
        print_text(&plan.join("\n"))?;
        let confirmation = Confirmation::new("Apply this plan?", risk);
        confirmation.ask(self.connection, self.admin, self.arguments.confirm).await
    }

    /// Lets the cluster use its bucket again.
    async fn repair_backups(&self) -> Result<(), CliError> {
        let listed = self.admin.list_backups(None).await?;
        let Some(newest) = listed.last() else {
            if !self.arguments.accept_empty_bucket {
                return Err(CliError::failed("the bucket has no backup, which also happens with a wrong endpoint or a missing mount")
                    .help("check both; if the objects are permanently lost, repeat this with --accept-empty-bucket"));
            }
            let plan =
                "write a first backup, and resume uploads; then plan the repair of each partition";
            self.ask(&[plan.to_owned()], Risk::Wide).await?;
            return Ok(self.admin.accept_empty_bucket().await?);
        };
        if newest.is_blocking {
            let own = self.admin.describe_cluster().await?.cluster_id.unwrap_or_default();
            let blocking = listed.iter().filter(|backup| backup.is_blocking);
            let mut plan: Vec<_> =
                blocking.map(|backup| explain_retirement(backup, &own)).collect();
            plan.push("then plan the repair of each partition".to_owned());
            self.ask(&plan, Risk::Wide).await?;
            self.admin.reclaim_bucket(newest.number).await?;
        }
        Ok(())
    }

    async fn put_back(&self, url: &str) -> Result<(), CliError> {
        let present = self.audit().await?;
        let damaged: Vec<_> = damaged_partitions(&present).collect();
        if damaged.is_empty() {
            return Ok(());
        }
        let count = plural(damaged.len(), "partition");
        let plan = format!(
            "put the damaged objects of {count} back from {url}; loses nothing; then plan the rest"
        );
        self.ask(&[plan], Risk::Named).await?;
        for (topic, partition) in damaged {
            self.admin.put_back_objects(url, topic, partition).await?;
        }
        Ok(())
    }

    async fn audit(&self) -> Result<BackupDescription, CliError> {
        let audited = timeout(self.patience(), self.admin.audit_bucket()).await;
        let timed_out = |_| {
            CliError::failed("the controller has not listed the bucket")
                .help("see varve cluster health")
        };
        Ok(audited.map_err(timed_out)??)
    }

    async fn find_damage(&self) -> Result<Vec<Damage>, CliError> {
        if damaged_partitions(&self.audit().await?).next().is_none() {
            return Ok(Vec::new());
        }
        sleep(SELF_REPAIR_DELAY).await;
        let present = self.audit().await?;
        let mut damaged = Vec::new();
        for (topic, partition) in damaged_partitions(&present) {
            damaged.extend(self.examine(&present, topic, partition).await?);
        }
        Ok(damaged)
    }

    /// `None` if the partition is intact by now.
    async fn examine(
        &self,
        present: &BackupDescription,
        topic: &BackupTopic,
        partition: i32,
    ) -> Result<Option<Damage>, CliError> {
        let index = usize::try_from(partition).expect("it counts from 0");
        let log = topic.partitions[index];
        let mut suspect = topic.clone();
        suspect.partitions[index].log_start = log.lost().start;
        let found = self.admin.verify_backup(present, &suspect, partition, drop).await?;
        let ranges: Vec<_> =
            found.iter().map(|damage| damage.start.0..damage.end.0 - damage.intact_count).collect();
        let described = self.admin.describe_topic(&topic.name).await?.partitions;
        let state = described.into_iter().find(|state| state.partition == partition);
        let Some(PartitionDescription { leader, replicas, isr, .. }) =
            state.filter(|_| !ranges.is_empty())
        else {
            return Ok(None);
        };
        let local = ask_each(&replicas, |id| {
            self.admin.describe_tiering(Some(id), Some(&topic.name), false)
        })
        .await;
        let local: Vec<_> = local
            .iter()
            .filter_map(|(id, tiering)| {
                Some((*id, *tiering.replicas.iter().find(|own| own.partition == partition)?))
            })
            .collect();
        let in_sync = local.iter().filter(|(id, _)| isr.contains(id));
        let is_loading =
            local.iter().any(|(id, replica)| Some(*id) == leader && replica.is_loading);
        let log_of = |id: i32| {
            let found = local.iter().find(|(own, _)| *own == id);
            found.map(|(_, replica)| replica.local_start.0..replica.local_end.0)
        };
        let other_logs = replicas
            .iter()
            .map(|id| (*id, log_of(*id)))
            .filter(|(id, log)| {
                log.is_none() || !isr.contains(id) || (is_loading && Some(*id) != leader)
            })
            .collect();
        Ok(Some(Damage {
            at: TopicPartition::new(&topic.name, partition),
            log_start: log.log_start.0,
            ranges,
            is_copy: log.is_copy(),
            is_upload_disabled: topic.is_tiered && topic.is_upload_disabled,
            is_loading,
            local_starts: in_sync.map(|(id, replica)| (*id, replica.local_start.0)).collect(),
            other_logs,
            replicas,
            leader,
        }))
    }

    async fn repair_partitions(&self, damaged: &[Damage]) -> Result<(), CliError> {
        let mut plan = Vec::new();
        let mut steps = Vec::new();
        for damage in damaged {
            let remedies = damage.choose_remedies();
            plan.push(format!("{damage}:"));
            if let Some(obstacle) = damage.obstacle(&remedies) {
                plan.push(format!("  {obstacle}"));
                continue;
            }
            plan.extend(remedies.iter().map(|remedy| format!("  {}", damage.explain(remedy))));
            plan.extend(
                remedies
                    .is_empty()
                    .then(|| "  it has no leader; start its brokers first".to_owned()),
            );
            steps.extend(remedies.into_iter().map(|remedy| (damage, remedy)));
        }
        if steps.is_empty() {
            print_text(&plan.join("\n"))?;
            return Err(CliError::reported(DAMAGED));
        }
        plan.push("then write backups, each of which replaces the oldest one".to_owned());
        let loses = steps.iter().any(|(_, remedy)| remedy.loses_records());
        if loses {
            plan.push(
                "If you have a copy of the bucket, use --from instead. Save the records that you need first, also those in \
                 varve storage set-aside."
                    .to_owned(),
            );
        }
        self.ask(&plan, Risk::wide_if(loses)).await?;
        for (damage, remedy) in &steps {
            self.apply(damage, remedy).await?;
        }
        // A backup waits for the uploads. If it fails, the next round shows what remains.
        if let Err(error) = self.admin.back_up(self.patience()).await {
            print_note(&format!("warning: {error}"));
        }
        Ok(())
    }

    async fn apply(&self, damage: &Damage, remedy: &Remedy) -> Result<(), CliError> {
        let admin = self.admin;
        let at = &damage.at;
        let topic = ConfigResource::Topic(at.topic.to_string());
        let change = async |change| admin.alter_config(&topic, &[change], false).await;
        match *remedy {
            Remedy::Skip => {
                change(ConfigChange::set(REMOTE_SKIP_DAMAGED, "true")).await?;
                let _ = timeout(self.patience(), self.wait_until_loaded(damage)).await;
                change(ConfigChange::delete(REMOTE_SKIP_DAMAGED)).await?;
            }
            Remedy::Lead(leader) => {
                let others = damage.replicas.iter().copied().filter(|id| *id != leader);
                let order = [(at.clone(), Some(std::iter::once(leader).chain(others).collect()))];
                admin
                    .alter_reassignments(&order)
                    .await?
                    .into_iter()
                    .try_for_each(|(_, result)| result)?;
                let elected = admin
                    .elect_leaders(ElectionType::Preferred, Some(std::slice::from_ref(at)))
                    .await?;
                elected.into_iter().try_for_each(|(_, result)| result)?;
                print_note(&format!(
                    "the replicas of {0} are now pinned; undo that with varve cluster partitions release {0}",
                    at.topic
                ));
            }
            Remedy::EnableUploads => {
                change(ConfigChange::set(REMOTE_COPY_DISABLE, "false")).await?
            }
            Remedy::Trim(end) => {
                admin
                    .delete_records(&[(at.clone(), end)])
                    .await?
                    .into_iter()
                    .try_for_each(|(_, result)| result.map(drop))?;
            }
            Remedy::Upload => {}
        }
        Ok(())
    }

    async fn wait_until_loaded(&self, damage: &Damage) {
        let TopicPartition { topic, partition } = &damage.at;
        loop {
            sleep(POLL_INTERVAL).await;
            let described = self.admin.describe_tiering(damage.leader, Some(topic), false).await;
            let replicas = described.map(|described| described.replicas);
            if replicas.is_ok_and(|all| {
                all.iter().all(|own| own.partition != *partition || !own.is_loading)
            }) {
                return;
            }
        }
    }
}

fn damaged_partitions(present: &BackupDescription) -> impl Iterator<Item = (&BackupTopic, i32)> {
    present.topics.iter().flat_map(|topic| {
        let damaged = (0..).zip(&topic.partitions).filter(|(_, log)| !log.lost().is_empty());
        damaged.map(move |(partition, _)| (topic, partition))
    })
}

fn explain_retirement(backup: &ListedBackup, own_id: &str) -> String {
    let reason = if backup.is_corrupt {
        "it is corrupt; loses nothing".to_owned()
    } else if backup.cluster_id == own_id {
        format!(
            "it is newer than the metadata of this cluster; LOSES the records up to {} that only it has, which a restore \
             into a new cluster would keep",
            readable(backup.written_at_ms)
        )
    } else {
        format!(
            "it belongs to cluster {}, which must be stopped first; that cluster LOSES the bucket, and all records that it has uploaded",
            backup.cluster_id
        )
    };
    format!("move backup {} to retired/: {reason}", backup.number)
}

#[cfg(test)]
mod tests {
    use super::Remedy::{EnableUploads, Lead, Skip, Trim, Upload};
    use super::*;

    /// Broker 1 leads, and the offsets 10 to 19 and 50 to 59 are damaged.
    fn damage(local_starts: &[i64]) -> Damage {
        Damage {
            at: TopicPartition::new("orders", 0),
            log_start: 0,
            ranges: vec![10..20, 50..60],
            is_copy: false,
            is_upload_disabled: false,
            is_loading: false,
            replicas: vec![1, 2, 3],
            leader: Some(1),
            local_starts: (1..).zip(local_starts.iter().copied()).collect(),
            other_logs: Vec::new(),
        }
    }

    #[track_caller]
    fn check(damage: &Damage, expected: &[Remedy]) {
        assert_eq!(damage.choose_remedies(), expected);
    }

    #[test]
    fn a_trim_removes_only_the_damage_that_no_replica_has() {
        check(&damage(&[10, 0]), &[Upload]);
        check(&damage(&[15]), &[Trim(15), Upload]);
        check(&damage(&[40, 30]), &[Trim(20), Upload]);
        check(&damage(&[55]), &[Trim(55), Upload]);
        check(&damage(&[90]), &[Trim(60)]);
    }

    #[test]
    fn no_records_are_given_up_that_another_replica_may_have() {
        let source = |log, remedy| {
            Damage { other_logs: vec![(2, log)], ..damage(&[90]) }.possible_source(&[remedy])
        };
        assert_eq!(source(None, Trim(60)), Some(2));
        assert_eq!(source(None, Skip), Some(2));
        assert_eq!(source(Some(0..15), Skip), Some(2));
        assert_eq!(source(Some(20..50), Skip), None);
        assert_eq!(source(Some(30..90), Trim(60)), Some(2));
        assert_eq!(source(Some(70..90), Trim(60)), None);
        assert_eq!(source(None, Upload), None);
    }

    #[test]
    fn the_replica_that_saves_the_most_records_leads() {
        check(&damage(&[90, 30, 5]), &[Lead(3), Upload]);
        check(&damage(&[90, 30, 55]), &[Lead(2), Trim(20), Upload]);
    }

    #[test]
    fn copies_and_partitions_without_a_leader_are_never_trimmed() {
        check(&Damage { is_copy: true, ..damage(&[90]) }, &[Upload]);
        check(&Damage { leader: None, ..damage(&[90]) }, &[]);
        check(&Damage { is_loading: true, ..damage(&[90]) }, &[Skip]);
        check(&Damage { is_upload_disabled: true, ..damage(&[0]) }, &[EnableUploads, Upload]);
    }
}
