//! Runs the clients of features. They are tasks, and share the cluster and its faults with all other clients.

use std::sync::Arc;

use varve_metadata::{CONSUMER_OFFSETS, TRANSACTION_STATE};
use varve_protocol::vocabulary::TopicIdPartition;
use varve_test::SimBucket;
use varve_test::coverage::{Branch, Coverage};
use varve_test::erasure;
use varve_test::invariants::{CheckResult, violated};
use varve_test::simulation::Random;

use super::link::{NewCluster, Run};
use super::mirrors::SiteHandle;
use super::{Event, RunOptions, World, access, groups, mirrors, recreation, stuck, tiering, undo};
use crate::profile::Profile;

const CHECK_INTERVAL_US: u64 = 100_000;
/// These clients are always busy, so they start only this long before the faults end.
const RUNNING_US_MAX: u64 = 60_000_000;
/// Their last checks end within this time after the faults. Most have a shorter limit of their own.
const FINISHING_US_MAX: u64 = 300_000_000;

#[derive(Default)]
pub(super) struct Features {
    /// Allows clients without a login to do everything.
    grant: Option<Run>,
    has_begun: bool,
    running: Vec<Feature>,
    /// In a cluster that restores a backup: the clients that check it.
    guests: Option<Run>,
    /// In both clusters of a run with mirrors.
    pub(super) site: Option<SiteHandle>,
    /// Whether a backup has had all records of a mirror.
    pub(super) has_backup_of_mirror: bool,
}

struct Feature {
    run: Run,
    /// Counted when its checks have passed.
    branch: Branch,
    /// Its checks rest on the records of the topics whose names begin with one of these.
    topics: Vec<&'static str>,
    /// Whether one of them has had an excused loss.
    is_excused: bool,
}

impl Features {
    /// Whether clients without a login may begin.
    pub(super) fn admit_anonymous(&self) -> bool {
        self.grant.as_ref().is_none_or(Run::is_done)
    }

    pub(super) fn have_ended(&self) -> bool {
        self.has_begun && self.running.is_empty()
    }

    pub(super) fn on_lost(&mut self, topic: &str) {
        for feature in &mut self.running {
            feature.is_excused |= feature.topics.iter().any(|name| topic.starts_with(name));
        }
    }
}

impl World {
    pub(super) fn begin_features(&mut self) {
        if !self.profile.has_feature_clients() {
            return;
        }
        self.after(CHECK_INTERVAL_US, Event::CheckFeatures);
        if self.profile.has_bucket() {
            self.machines.iter_mut().for_each(tiering::configure);
        }
        if self.profile.has_mirrors {
            self.begin_site();
        }
        if self.profile.has_logins {
            self.machines.iter_mut().for_each(access::configure);
            self.features.grant = Some(Run::start(&self.cluster, access::admit_anonymous));
        }
    }

    pub(super) fn check_features(&mut self) -> CheckResult {
        self.after(CHECK_INTERVAL_US, Event::CheckFeatures);
        // Brokers would create the internal topics with other settings.
        let has_topics = !self.clients.administrator.coordinator_partitions.is_empty();
        if has_topics
            && self.now_us + RUNNING_US_MAX >= self.profile.faults_us
            && !self.features.has_begun
        {
            self.start_features();
        }
        if self.is_healed
            && !has_topics
            && !self.profile.is_secondary
            && self.now_us > self.convergence.healed_us + FINISHING_US_MAX
        {
            return stuck("the internal topics do not exist");
        }
        if self.is_healed {
            let runs = self.features.running.iter().map(|feature| &feature.run);
            runs.chain(&self.features.guests).for_each(Run::on_faults_ended);
        }
        if self.restored.as_ref().is_some_and(|restored| restored.damages.has_lost()) {
            self.features.on_lost(tiering::KEPT);
        }
        self.features.grant.iter().try_for_each(Run::result)?;
        for feature in std::mem::take(&mut self.features.running) {
            if let Some((cluster, reply)) = feature.run.take_cluster_request() {
                drop(reply.send(self.start_restored_cluster(cluster)));
            }
            if !feature.is_excused {
                feature.run.result()?;
                for marker in feature.run.take_erased() {
                    self.check_erased(&marker)?;
                    self.coverage.hit(Branch::PurgeCompleted);
                }
            }
            if feature.run.is_done() || (feature.is_excused && self.clients.is_stopped()) {
                self.trace.line(self.now_us, format_args!("ENDED {}", feature.branch.name()));
                feature.run.stop();
                if !feature.is_excused {
                    self.coverage.hit(feature.branch);
                }
                self.on_feature_ended(feature.branch);
            } else if self.is_healed && self.now_us > self.convergence.healed_us + FINISHING_US_MAX
            {
                return stuck(format!("not reached: {}", feature.branch.name()));
            } else {
                self.features.running.push(feature);
            }
        }
        Ok(())
    }

    /// The partitions of features that must survive damage like all others, even while they are deleted.
    pub(super) fn feature_partitions(&self) -> Vec<TopicIdPartition> {
        let single = [access::TOPIC, access::returning::TOPIC, recreation::TOPIC];
        let names = [&tiering::TOPICS[..], &groups::TOPICS, &single].concat();
        let is_wanted = |name: &str| {
            names.contains(&name)
                || name.starts_with(undo::PREFIX)
                || name.starts_with(undo::PURGED_PREFIX)
                || name.starts_with(mirrors::PREFIX)
                || (self.profile.is_secondary && name == CONSUMER_OFFSETS)
        };
        let topics = self.invariants.newest.image.stored_topics().filter(|it| is_wanted(&it.name));
        topics.flat_map(|topic| topic.topic_id_partitions()).collect()
    }

    /// Ends a restored cluster or the other site, and adds its results to those of this cluster.
    fn end_secondary(&mut self, secondary: Option<Box<Self>>, name: &str) {
        let Some(secondary) = secondary else { return };
        self.events += secondary.events;
        self.coverage.add(&secondary.coverage);
        self.trace.note(&[secondary.simulation.history()]);
        (0..secondary.machines.len()).for_each(|index| secondary.simulation.kill(index));
        for line in secondary.trace.into_lines() {
            self.trace.line(self.now_us, format_args!("{name} {line}"));
        }
    }

    pub(super) fn end_restored_cluster(&mut self) {
        let restored = self.restored.take();
        self.end_secondary(restored, "RESTORED");
    }

    pub(super) fn end_other_site(&mut self) {
        let mut other_site = self.other_site.take();
        // The last checks depend on the faults that this cluster has had itself.
        other_site.iter_mut().for_each(|other| other.coverage = Coverage::default());
        self.end_secondary(other_site, "OTHER");
    }

    pub(super) fn start_other_site(&mut self) -> Self {
        let seed = self.random.draw();
        let profile = Profile::for_other_site(seed, self.profile.mirrors.other_brokers);
        self.new_secondary(seed, profile, SimBucket::new(seed))
    }

    fn new_secondary(&self, seed: u64, profile: Profile, bucket: SimBucket) -> Self {
        let options = RunOptions { keeps_lines: self.trace.is_read(), ..RunOptions::default() };
        Self::new(seed, profile, bucket, options)
    }

    fn on_feature_ended(&mut self, branch: Branch) {
        match branch {
            Branch::RecordsTiered => self.end_restored_cluster(),
            Branch::MirrorsChecked => self.end_other_site(),
            _ => {}
        }
        let together = [
            Branch::MirrorsChecked,
            Branch::MistakesUndone,
            Branch::OperationUndone,
            Branch::PurgeCompleted,
        ];
        if self.features.has_backup_of_mirror
            && together.contains(&branch)
            && together.iter().all(|branch| self.coverage.count(*branch) > 0)
        {
            self.coverage.hit(Branch::MirrorWithUndo);
        }
    }

    fn start_features(&mut self) {
        self.features.has_begun = true;
        let internal = [CONSUMER_OFFSETS, TRANSACTION_STATE];
        if self.profile.has_tiering {
            self.start_feature(
                Branch::RecordsTiered,
                [&tiering::TOPICS[..], &internal].concat(),
                tiering::run,
            );
        }
        if self.profile.has_groups {
            self.start_feature(
                Branch::QueueFinished,
                [&groups::TOPICS[..], &internal].concat(),
                groups::run,
            );
        }
        if self.profile.has_logins {
            self.start_feature(Branch::RightsRevoked, Vec::new(), access::run);
        }
        if self.profile.recreates_topic {
            let topics = [&[recreation::TOPIC][..], &internal].concat();
            self.start_feature(Branch::TopicRecreated, topics, recreation::run);
        }
        if self.profile.undoes {
            let changes_cluster = self.profile.may_shorten_default_retention();
            let topics = [&[undo::PREFIX, undo::PURGED_PREFIX][..], &internal].concat();
            self.start_feature(Branch::MistakesUndone, topics, |run, random| {
                undo::run(run, random, changes_cluster)
            });
        }
        if self.profile.has_mirrors {
            let mirroring = self.start_mirroring();
            self.features.running.push(Feature {
                run: Run::start_local(&self.cluster, mirroring),
                branch: Branch::MirrorsChecked,
                topics: [&[mirrors::PREFIX][..], &internal].concat(),
                is_excused: false,
            });
        }
    }

    /// Damage can put an old copy of a file back, or write records to any other file.
    fn check_erased(&self, marker: &str) -> CheckResult {
        let intact = self.machines.iter().filter(|machine| !machine.was_damaged);
        let disks = intact.map(|machine| (machine.id, machine.disk.clone()));
        let copies = erasure::find_copies(disks, self.cluster.bucket(), marker.as_bytes());
        match copies.is_empty() {
            true => Ok(()),
            false => violated(erasure::NAME, format!("{marker} {copies:?}")),
        }
    }

    fn start_feature<F: Future<Output = CheckResult> + Send + 'static>(
        &mut self,
        branch: Branch,
        topics: Vec<&'static str>,
        body: impl FnOnce(Run, Random) -> F,
    ) {
        let run = Run::start(&self.cluster, |run| body(run, self.random.fork()));
        self.features.running.push(Feature { run, branch, topics, is_excused: false });
    }

    fn start_restored_cluster(&mut self, NewCluster { bucket, source }: NewCluster) -> Run {
        self.coverage.hit(Branch::BackupRestored);
        let seed = self.random.draw();
        let mut restored = self.new_secondary(seed, Profile::for_restore(seed), bucket.share());
        for machine in &mut restored.machines {
            let source = source.clone().map(|source| Arc::new(source) as _);
            machine
                .setup
                .other_buckets
                .extend(source.map(|source| (tiering::URL.to_owned(), source)));
        }
        let run = Run::new(&restored.cluster);
        restored.features.guests = Some(run.clone());
        self.restored = Some(Box::new(restored));
        run
    }
}
