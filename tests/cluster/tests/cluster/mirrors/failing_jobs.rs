//! Each job of the runner fails in turn, in a cluster with a mirror, a bucket and a purge.

use varve_client::PurgeTarget;
use varve_client::quota::{EntityName, QuotaEntity, QuotaKey};
use varve_controller::overview::Problem;
use varve_inspect::gather::gather;

use super::*;

impl Sites {
    /// Returns with a mirror that has gaps, a bucket, and the tiered topic `secrets`.
    async fn with_all_jobs() -> Self {
        let sites = Self::start(1, Duration::ZERO, &COMPACTED).await;
        for value in ["old", "new"] {
            sites.producer.send(ProducerRecord::new("orders", value).key("key")).await.unwrap();
        }
        sites.compact().await;
        sites.order(MirrorAction::Start).await;
        let settings =
            [("remote.storage.url", "s3://bucket"), ("remote.backup.interval.ms", "1000")];
        let changes = settings.map(|(key, value)| ConfigChange::set(key, value));
        sites.admin.alter_config(&ConfigResource::Cluster, &changes, false).await.unwrap();
        let tiered = NewTopic::new("secrets").partitions(1).config("remote.storage.enable", "true");
        sites.admin.create_topic(tiered.config("local.retention.ms", "0")).await.unwrap();
        sites
    }

    /// For the jobs that take no step without work.
    async fn restart_mirror_and_purge(&self) {
        self.admin.delete_topic("orders").await.unwrap();
        self.order(MirrorAction::Start).await;
        let producer = self.target.client().await.producer().build().await.unwrap();
        producer.send(ProducerRecord::new("secrets", "erased")).await.unwrap();
        let end = producer.send(ProducerRecord::new("secrets", "kept")).await.unwrap().offset;
        let trim = [(TopicPartition::new("secrets", 0), end)];
        self.admin.delete_records(&trim).await.unwrap().remove(0).1.unwrap();
        let prefix = PurgeTarget::Prefix { topic: "secrets".to_owned(), ends: vec![(0, end)] };
        self.admin.purge(&prefix).await.unwrap();
    }

    /// Waits at most a minute.
    async fn until_health(&self, is_wanted: impl Fn(&[Problem]) -> bool) {
        let mut problems = Vec::new();
        for _ in 0..30 {
            sleep(2 * SECOND).await;
            problems =
                Vec::from_iter(gather(&self.admin).await.unwrap().overview.health().problems);
            if is_wanted(&problems) {
                return;
            }
        }
        panic!("{problems:?}");
    }
}

fn failed_on(problems: &[Problem], wanted: &str) -> Vec<i32> {
    let brokers = problems.iter().filter_map(|problem| match problem {
        Problem::FailedJob { activity, broker } if activity.to_string() == wanted => Some(*broker),
        _ => None,
    });
    brokers.collect()
}

#[test]
fn health_names_each_job_until_it_works_again() {
    varve_test::run(async {
        let sites = Sites::with_all_jobs().await;
        for activity in varve_server::job_activities() {
            println!("cannot {activity}");
            sites.target.jobs().set_failing(Some(activity));
            sleep(2 * SECOND).await;
            if sites.target.jobs().failed().is_none() {
                sites.restart_mirror_and_purge().await;
            }
            sites.until_health(|problems| !failed_on(problems, activity).is_empty()).await;
            sites.target.jobs().set_failing(None);
            sites.until_health(<[_]>::is_empty).await;
        }
    });
}

#[test]
fn a_job_of_the_controller_and_its_failure_end_with_the_term() {
    const ACTIVITY: &str = "balance the cluster";
    with_sites(&[], async |sites| {
        let former = sites.target.controller().unwrap();
        sites.target.jobs().set_failing(Some(ACTIVITY));
        sites.until_health(|problems| failed_on(problems, ACTIVITY) == [former.0]).await;
        sites.target.isolate(former);
        sleep(5 * SECOND).await;
        sites.target.heal();
        sites.target.settled().await.unwrap();
        let next = sites.target.controller().unwrap();
        assert_ne!(next, former);
        sites.until_health(|problems| failed_on(problems, ACTIVITY) == [next.0]).await;
    });
}

#[test]
fn a_quota_at_the_source_is_no_failure() {
    with_sites(&[], async |sites| {
        let all = QuotaEntity { client_id: EntityName::Default, ..QuotaEntity::default() };
        let quota = [(QuotaKey::ConsumerByteRate, Some(5_000.0))];
        sites.client.admin().alter_quotas(&all, &quota).await.unwrap();
        for _ in 0..20 {
            sites.producer.send(ProducerRecord::new("orders", vec![7; 10_000])).await.unwrap();
        }
        sites.order(MirrorAction::Start).await;
        let has_all = |partitions: &[MirrorPartition]| {
            partitions[0].progress.as_ref().is_some_and(|progress| {
                assert_eq!(progress.failure, None);
                progress.end.0 == 20
            })
        };
        sites.wait_for("the copy", has_all).await;
    });
}

#[test]
fn a_dead_source_is_a_problem_unless_its_mirrors_are_paused() {
    with_sites(&[], async |sites| {
        sites.order(MirrorAction::Start).await;
        sites.until_health(<[_]>::is_empty).await;
        sites.source.brokers().into_iter().for_each(|id| sites.source.crash(id));
        let follow = "follow the source of a mirror";
        sites.until_health(|problems| !failed_on(problems, follow).is_empty()).await;
        sites.order(MirrorAction::Pause).await;
        sites.until_health(<[_]>::is_empty).await;
    });
}
