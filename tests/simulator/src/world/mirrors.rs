//! West has mirrors of the topics of east, and an operator promotes them. The run's own cluster is one of the two
//! sites. The other site is a small [`World`] without clients, so both have the same faults and invariants.
//!
//! ```text
//! start the mirrors ─► events at the source ─► an ending ─► end of the faults ─► the last checks
//! ```
//!
//! Clients, faults of the links and the checks of each second run beside these steps, all in one task.

mod clients;
mod events;
mod invariants;
mod link;
mod log;
mod model;
mod operator;
mod site;

use std::cell::{Cell, RefCell};
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use tokio::time::sleep;
use varve_test::invariants::CheckResult;
use varve_test::simulation::Random;

use self::link::LinkFault;
pub(super) use self::model::PREFIX;
use self::model::{ADDED, FRAGILE, INPUT, Model, OUTPUT};
use self::site::Site;
pub(super) use self::site::SiteHandle;
use super::World;
use super::link::SECOND;
use crate::profile::{Ending, MirrorPlan, SiteId};

struct MirrorRun {
    plan: MirrorPlan,
    /// Whether an operator makes backups of the run's own cluster.
    backs_up: bool,
    has_started_mirrors: Cell<bool>,
    east: Site,
    west: Site,
    random: RefCell<Random>,
    model: RefCell<Model>,
}

impl World {
    /// Starts the other site. Returns the task of the feature.
    pub(super) fn start_mirroring(&mut self) -> impl Future<Output = CheckResult> + use<> {
        let plan = self.profile.mirrors;
        let mut random = self.random.fork();
        let other = self.start_other_site();
        let handles = [&self.features, &other.features]
            .map(|features| features.site.clone().expect("both clusters are sites"));
        self.other_site = Some(Box::new(other));
        self.invariants.plain_mirrors = &[INPUT, ADDED, OUTPUT, FRAGILE];
        // A restored cluster would take the bucket over.
        let backs_up = self.profile.has_bucket() && !self.profile.has_tiering;
        async move {
            let [own, other] = handles;
            own.connect(&other, Duration::from_millis([0, 10, 80][random.index(3)]));
            let own = Site::new(plan.own_site, own).await;
            let other = Site::new(plan.own_site.other(), other).await;
            let [east, west] = if own.id == SiteId::East { [own, other] } else { [other, own] };
            let random = RefCell::new(random);
            let has_started_mirrors = Cell::new(false);
            let model = RefCell::default();
            let run = MirrorRun { plan, backs_up, has_started_mirrors, east, west, random, model };
            Box::pin(run.play()).await
        }
    }
}

impl MirrorRun {
    async fn play(&self) -> CheckResult {
        self.create_topics().await;
        if self.plan.ending == Ending::HostileSource {
            return self.play_hostile_source().await;
        }
        let steps = async {
            let first_part = async {
                self.start_mirrors().await;
                self.cause_events().await;
                self.take_over().await
            };
            beside(self.copy_input(SiteId::East), first_part).await?;
            self.model.borrow_mut().has_consumer_moved = true;
            let site = self.model.borrow().owner(INPUT);
            beside(self.copy_input(site), self.go_back()).await
        };
        let last_steps = async {
            let disturbances = async {
                tokio::join!(
                    biased;
                    self.write_records(),
                    self.make_backups(),
                    self.disturb_link(&self.east),
                    self.disturb_link(&self.west),
                )
            };
            beside(disturbances, steps).await?;
            self.end_faults().await;
            invariants::check_end(self).await
        };
        tokio::select! {
            biased;
            () = self.until_name_is_taken() => {
                self.end_faults().await;
                Ok(())
            }
            failed = invariants::watch(self) => failed,
            failed = self.consume() => failed,
            result = last_steps => result,
        }
    }

    /// No checksum covers most fields of a response, so only the harm to other topics is checked.
    async fn play_hostile_source(&self) -> CheckResult {
        self.west.end_faults().await;
        self.start_mirrors().await;
        self.west.link.disturb(LinkFault::Garble, None);
        let clients =
            async { tokio::join!(biased; self.write_records(), self.copy_input(SiteId::East)) };
        beside(clients, sleep(15 * SECOND)).await;
        invariants::source_harms_nothing(self).await
    }

    /// The link from a site has faults as long as its machines have.
    async fn disturb_link(&self, site: &Site) {
        use LinkFault::*;
        while site.has_faults() {
            self.pause(0..=6_000).await;
            let fault = self.pick(&[Cut, Stall, Slow, Corrupt]);
            let machine = self.pick(&[None, None, Some(0), Some(1), Some(2)]);
            let lasting = self.draw_time(0..=5_000);
            tracing::info!(from = ?site.id, ?machine, ?fault, ?lasting, "RUN");
            site.link.disturb(fault, machine);
            sleep(lasting).await;
            site.link.repair();
        }
    }

    /// The faults of the run's own cluster end at the time in its profile.
    async fn end_faults(&self) {
        self.sites().into_iter().for_each(|site| site.link.repair());
        self.site(self.plan.own_site.other()).end_faults().await;
        until(|| !self.site(self.plan.own_site).has_faults()).await;
    }

    fn site(&self, id: SiteId) -> &Site {
        match id {
            SiteId::East => &self.east,
            SiteId::West => &self.west,
        }
    }

    fn sites(&self) -> [&Site; 2] {
        [&self.east, &self.west]
    }

    fn one_in(&self, count: u64) -> bool {
        self.random.borrow_mut().one_in(count)
    }

    fn pick<T: Copy>(&self, choices: &[T]) -> T {
        choices[self.random.borrow_mut().index(choices.len())]
    }

    fn draw_time(&self, range_ms: RangeInclusive<u64>) -> Duration {
        Duration::from_millis(self.random.borrow_mut().between(*range_ms.start(), *range_ms.end()))
    }

    async fn pause(&self, range_ms: RangeInclusive<u64>) {
        sleep(self.draw_time(range_ms)).await;
    }
}

/// Runs `background` until `main` ends.
async fn beside<T>(background: impl Future, main: impl Future<Output = T>) -> T {
    let mut main = Box::pin(main);
    tokio::select! {
        biased;
        result = &mut main => return result,
        _ = Box::pin(background) => {}
    }
    main.await
}

/// Repeats `attempt` until it succeeds.
async fn retry<T, E: fmt::Debug>(what: &str, attempt: impl AsyncFn() -> Result<T, E>) -> T {
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => tracing::info!(?error, "RUN failed to {what}"),
        }
        sleep(SECOND / 2).await;
    }
}

async fn until(is_so: impl Fn() -> bool) {
    while !is_so() {
        sleep(SECOND / 20).await;
    }
}
