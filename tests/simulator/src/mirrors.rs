//! A run with two clusters. West has mirrors of the topics of east, and an operator promotes them.
//!
//! ```text
//! start the mirrors ─► events at the source ─► an ending ─► repair ─► the last checks
//! ```
//!
//! Clients, faults and the checks of each second run beside these steps, all in one task.

mod clients;
mod events;
mod faults;
mod invariants;
mod link;
mod log;
mod model;
mod operator;
mod site;

use std::cell::RefCell;
use std::fmt;
use std::ops::RangeInclusive;
use std::panic::catch_unwind;
use std::time::Duration;

use tokio::time::{Instant, sleep, timeout};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use varve_test::invariants::{CheckResult, Violation, violated};
use varve_test::simulation::{Random, panic_message};

use self::link::LinkFault;
use self::model::{Model, SiteId};
use self::operator::Ending;
use self::site::Site;
use crate::clock;
use crate::sabotage::Armed;
use crate::world::{Outcome, RunOptions};

const SECOND: Duration = Duration::from_secs(1);
/// Far more than all timeouts of brokers and clients in a row.
const RUN_TIME_MAX: Duration = Duration::from_secs(600);

struct Run {
    east: Site,
    west: Site,
    random: RefCell<Random>,
    model: RefCell<Model>,
}

pub(crate) fn simulate(seed: u64, options: RunOptions) -> Outcome {
    let _armed = Armed::new(options.bug);
    // A cluster reports a violation of its own invariants with a panic.
    catch_unwind(|| varve_test::run(run(seed, options.keeps_lines))).unwrap_or_else(|panic| {
        let violation = Violation { invariant: "no broker fails", what: panic_message(&*panic) };
        Outcome { violation: Some(violation), ..Outcome::default() }
    })
}

async fn run(seed: u64, prints_logs: bool) -> Outcome {
    let _subscribed = prints_logs.then(|| {
        let logs = tracing_subscriber::fmt().with_timer(Uptime(clock::virtual_now()));
        let logs = logs.with_max_level(tracing::Level::DEBUG).with_target(false).with_ansi(false);
        tracing::subscriber::set_default(logs.finish())
    });
    let mut random = Random::new(seed).fork();
    let [east, west] = Site::start_both(&mut random).await;
    let run = Run { east, west, random: RefCell::new(random), model: RefCell::default() };
    let result = timeout(RUN_TIME_MAX, Box::pin(run.play())).await;
    let late = |_| violated("each step ends", format!("the run takes over {RUN_TIME_MAX:?}"));
    Outcome {
        violation: result.unwrap_or_else(late).err(),
        hash: run.east.cluster.history() ^ run.west.cluster.history().rotate_left(1),
        events: run.east.cluster.events() + run.west.cluster.events(),
        simulated_us: run.west.cluster.simulation().now_us(),
        acknowledged: run.model.borrow().acknowledged().count() as u64,
        ..Outcome::default()
    }
}

impl Run {
    async fn play(&self) -> CheckResult {
        self.create_topics().await;
        if self.one_in(12) {
            return self.play_hostile_source().await;
        }
        let ending = self.pick(&Ending::ALL);
        tracing::info!(?ending, "RUN");
        let steps = async {
            let first_part = async {
                self.start_mirrors().await;
                self.cause_events().await;
                self.take_over(ending).await
            };
            beside(self.copy_input(SiteId::East), first_part).await?;
            self.model.borrow_mut().has_consumer_moved = true;
            let site = self.model.borrow().owner(model::INPUT);
            beside(self.copy_input(site), self.go_back(ending)).await
        };
        let last_steps = async {
            let disturbances =
                async { tokio::join!(biased; self.write_records(), self.inject_faults()) };
            beside(disturbances, steps).await?;
            self.repair().await;
            invariants::check_end(self).await
        };
        tokio::select! {
            biased;
            failed = invariants::watch(self) => failed,
            failed = self.consume() => failed,
            result = last_steps => result,
        }
    }

    /// No checksum covers most fields of a response, so only the harm to other topics is checked.
    async fn play_hostile_source(&self) -> CheckResult {
        tracing::info!("RUN with a hostile source");
        self.start_mirrors().await;
        self.west.link.disturb(LinkFault::Garble, None);
        let clients =
            async { tokio::join!(biased; self.write_records(), self.copy_input(SiteId::East)) };
        beside(clients, sleep(15 * SECOND)).await;
        invariants::source_harms_nothing(self).await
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

/// Prints the simulated time in logs.
struct Uptime(Instant);

impl FormatTime for Uptime {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        write!(writer, "{:8.3}", (clock::virtual_now() - self.0).as_secs_f64())
    }
}
