//! The commands of `varve mirror`. Each is killed at random moments, and repeated until it succeeds.

use std::error::Error;
use std::future::poll_fn;
use std::task::Poll;

use tokio::time::timeout;
use varve_client::manage_mirrors::{ManageMirrorsRequest, MirrorAction};
use varve_metadata::MetadataImage;
use varve_mirror::{Promote, fail_over};
use varve_test::invariants::CheckResult;

use super::invariants;
use super::model::{COMPACTED, FRAGILE, INPUT, OUTPUT, PARTITIONS, Partition, TOPICS, Write};
use super::site::{OTHER, Site};
use super::{MirrorRun, SECOND, retry, until};
use crate::profile::{Ending, SiteId, TopicDamage};

impl MirrorRun {
    pub(super) async fn start_mirrors(&self) {
        self.pause(0..=3_000).await;
        order(&self.west, &request(MirrorAction::Start, &TOPICS)).await;
        self.has_started_mirrors.set(true);
    }

    /// An arbitrary request can turn `auto.create.topics.enable` on. An early producer of west then creates an
    /// ordinary topic, and its mirror is rightly refused. The attempts of [`Self::start_mirrors`] wake this.
    pub(super) async fn until_name_is_taken(&self) {
        let is_taken = || {
            let Some(image) = self.west.cluster.newest_image() else { return false };
            TOPICS.iter().filter_map(|name| image.topic(name)).any(|topic| !topic.is_mirror())
        };
        poll_fn(|_| match !self.has_started_mirrors.get() && is_taken() {
            true => Poll::Ready(()),
            false => Poll::Pending,
        })
        .await;
    }

    /// Makes west writable.
    pub(super) async fn take_over(&self) -> CheckResult {
        let ending = self.plan.ending;
        match ending {
            Ending::None | Ending::HostileSource => Ok(()),
            Ending::Failover => self.fail_over().await,
            Ending::PromoteUnfenced => {
                self.model.borrow_mut().has_east_stopped_writing = true;
                self.promote(&self.west, ending).await
            }
            Ending::Promote | Ending::Reverse => self.promote(&self.west, ending).await,
        }
    }

    pub(super) async fn go_back(&self) -> CheckResult {
        let ending = self.plan.ending;
        self.pause(0..=3_000).await;
        match ending {
            Ending::Reverse => self.promote(&self.east, ending).await?,
            Ending::PromoteUnfenced => {
                self.write_some(Write::new(SiteId::East, INPUT)).await;
                invariants::alerts_name_strays(self).await?;
            }
            Ending::Failover => {
                invariants::alerts_name_strays(self).await?;
                self.resync().await;
                if self.one_in(2) {
                    self.promote(&self.east, Ending::Reverse).await?;
                }
            }
            Ending::None | Ending::Promote | Ending::HostileSource => {}
        }
        self.pause(0..=1_000).await;
        Ok(())
    }

    /// `varve cluster backup now`, whether it succeeds or not.
    pub(super) async fn make_backups(&self) {
        if !self.backs_up {
            return;
        }
        loop {
            self.pause(0..=8_000).await;
            let result = self.site(self.plan.own_site).admin().back_up(2 * SECOND).await;
            tracing::info!(result = ?result.map(|backup| backup.number), "RUN has tried to back up");
        }
    }

    /// Leaves out the topics that have halted.
    async fn promote(&self, site: &Site, ending: Ending) -> CheckResult {
        let command = async || {
            let mut topics = Vec::new();
            for mirror in site.admin().describe_mirrors().await?.mirrors {
                if mirror.partitions.iter().all(|partition| partition.state.halt.is_none()) {
                    topics.push(mirror.name);
                }
            }
            // The broker has old metadata.
            if !topics.iter().any(|topic| topic == INPUT.0) {
                return Err("the input is no mirror, or is paused".into());
            }
            let promote = Promote {
                own: &site.as_source(),
                source: &self.site(site.id.other()).as_source(),
                topics: &topics,
                sets_fence: ending != Ending::PromoteUnfenced,
                reverse_as: (ending == Ending::Reverse).then_some(OTHER),
                timeout: 30 * SECOND,
                on_note: &|note| tracing::info!(%note, "RUN"),
            };
            match promote.run().await {
                // It must fail then. Invariant 3 demands an alert for the record.
                Err(_) if ending == Ending::PromoteUnfenced && self.has_stray() => Ok(()),
                result => Ok(result.map(drop)?),
            }
        };
        self.command("promote", command).await;
        self.wait_for_cuts(site).await;
        let committed = self.model.borrow().committed.get(&site.id.other()).copied();
        invariants::stopped_group_repeats_nothing(site, committed.unwrap_or(0)).await
    }

    /// Whether east has a record after a cut. A write can arrive long after its producer has stopped.
    fn has_stray(&self) -> bool {
        self.note_cuts();
        PARTITIONS.into_iter().any(|partition| {
            let both = self.model.borrow().first_cut(partition).zip(self.east.log(partition));
            both.is_some_and(|(cut, log)| log.entries.iter().any(|entry| entry.offset >= cut))
        })
    }

    async fn fail_over(&self) -> CheckResult {
        if self.plan.delays_output {
            // The output stays behind for longer than a round of offsets takes.
            order(&self.west, &output_rate(1)).await;
            self.pause(0..=3_000).await;
            self.trim().await;
            self.pause(5_000..=8_000).await;
        }
        if self.one_in(2) {
            tracing::info!("RUN loses east");
            self.east.cut_power(self.draw_time(1_000..=6_000)).await;
        }
        self.model.borrow_mut().has_failed_over = true;
        let command = async || {
            let admin = self.west.admin();
            let mirrors = admin.describe_mirrors().await?.mirrors;
            Ok(fail_over(&admin, &mirrors, 30 * SECOND).await.map(drop)?)
        };
        self.command("fail over", command).await;
        self.wait_for_cuts(&self.west).await;
        invariants::passed_input_has_output(self).await?;
        invariants::trimmed_input_has_output(self).await
    }

    /// East has renamed its topics on return.
    async fn resync(&self) {
        let is_deleted = matches!(
            self.model.borrow().damage,
            Some(TopicDamage::Deleted | TopicDamage::Recreated)
        );
        let topics = TOPICS.into_iter().filter(|topic| !is_deleted || *topic != FRAGILE.0);
        order(&self.east, &request(MirrorAction::Resync, &Vec::from_iter(topics))).await;
        // Until then, a leader of the former topic can acknowledge records.
        let is_renamed =
            |image: &MetadataImage| image.topic(INPUT.0).is_some_and(|topic| topic.is_mirror());
        let east = &self.east.cluster;
        until(|| east.has_applied(is_renamed) && east.simulation().stalled_links().is_empty())
            .await;
        // The new mirror has the options of the old one.
        order(&self.east, &output_rate(0)).await;
        let mut model = self.model.borrow_mut();
        for partition in PARTITIONS {
            let cut = model.first_cut(partition);
            model.lose(partition, cut.unwrap_or(0));
        }
    }

    async fn command(&self, what: &str, command: impl AsyncFn() -> Result<(), Box<dyn Error>>) {
        while self.one_in(2) {
            let time_ms_max = self.pick(&[20, 300, 3_000]);
            let lifetime = self.draw_time(0..=time_ms_max);
            let result = timeout(lifetime, Box::pin(command())).await;
            tracing::info!(?result, "RUN has tried to {what}");
        }
        retry(what, async || Box::pin(command()).await).await;
        tracing::info!("RUN has finished: {what}");
    }

    /// Waits until the model has the cuts of the promoted partitions.
    async fn wait_for_cuts(&self, site: &Site) {
        let has_cut = |partition| site.mirror(partition).is_some_and(|state| state.cut.is_some());
        let has_offset = |partition| site.mirror(partition).and_then(|state| state.cut_offset());
        let is_done = |partition| !has_cut(partition) || has_offset(partition).is_some();
        until(|| has_cut(INPUT) && PARTITIONS.into_iter().all(is_done)).await;
        self.note_cuts();
    }

    /// Copies the gaps and the cuts into the model, with the warnings of a failover.
    pub(super) fn note_cuts(&self) {
        let mut model = self.model.borrow_mut();
        for (site, partition) in self.mirrors() {
            let state = site.mirror(partition).expect("it is a mirror");
            if partition == COMPACTED {
                model.gaps_end = model.gaps_end.max(state.gaps_end.0);
            }
            let Some((cut, offset)) = state.cut.zip(state.cut_offset()) else { continue };
            let known = model.cuts.entry(partition).or_default().insert(cut.epoch, offset.0);
            if known.is_none() && model.has_failed_over && site.id == SiteId::West {
                let is_doubtful = state.is_unverified() || state.halt.is_some();
                model.doubtful.extend(is_doubtful.then_some(partition));
                model.may_lack_output |= partition == OUTPUT && !state.is_awaited;
            }
        }
    }

    /// The partitions that follow, or have followed.
    pub(super) fn mirrors(&self) -> impl Iterator<Item = (&Site, Partition)> {
        let all = self.sites().into_iter().flat_map(|site| PARTITIONS.map(|at| (site, at)));
        all.filter(|(site, partition)| site.mirror(*partition).is_some())
    }
}

pub(super) fn request(action: MirrorAction, topics: &[&str]) -> ManageMirrorsRequest {
    let topics = topics.iter().map(|topic| (*topic).to_owned()).collect();
    ManageMirrorsRequest { action, source: OTHER.to_owned(), topics, ..Default::default() }
}

fn output_rate(bytes_per_second: u64) -> ManageMirrorsRequest {
    let resume = request(MirrorAction::Resume, &[OUTPUT.0]);
    ManageMirrorsRequest { bytes_per_second_max: Some(bytes_per_second), ..resume }
}

/// Repeats a request until it has no error.
pub(super) async fn order(site: &Site, request: &ManageMirrorsRequest) {
    tracing::info!(site = ?site.id, action = ?request.action, topics = ?request.topics, "RUN");
    let attempt = async || -> Result<(), Box<dyn Error>> {
        let findings = site.admin().manage_mirrors(None, request).await?.findings;
        let error = findings.into_iter().find(|finding| finding.is_error);
        error.map_or(Ok(()), |error| Err(format!("{}: {}", error.topic, error.text).into()))
    };
    retry("manage mirrors", attempt).await;
}
