//! One seed for each deliberate bug and each rare branch, so that checking them needs no search.
//!
//! A change of the broker or of the simulator can change what a seed does. A seed that no longer
//! shows its target is replaced by a search.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use varve_test::coverage::{Branch, Coverage};

use crate::profile::{Length, PROFILE_PERIOD, Profile, Scenario, SiteId, Timestamps};
use crate::sabotage::Bug;
use crate::{RunOptions, simulate};

/// A search skips at most this many seeds that are not relevant.
const SEARCH_RANGE: u64 = 1_000_000;

/// The content of `seeds.txt`. Each line has a seed and the name of its target.
#[derive(Debug)]
pub struct StoredSeeds(BTreeMap<String, u64>);

impl StoredSeeds {
    #[must_use]
    pub fn get(&self, target: Target) -> Option<u64> {
        self.0.get(target.name()).copied()
    }

    pub fn set(&mut self, target: Target, seed: u64) {
        self.0.insert(target.name().to_owned(), seed);
    }
}

impl FromStr for StoredSeeds {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let mut seeds = BTreeMap::new();
        for line in text.lines().map(str::trim) {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let invalid = || format!("expected a seed and a name, found `{line}`");
            let (seed, name) = line.split_once(' ').ok_or_else(invalid)?;
            seeds.insert(name.trim().to_owned(), seed.parse().map_err(|_| invalid())?);
        }
        Ok(Self(seeds))
    }
}

/// Leaves out the seeds of targets that no longer exist.
impl fmt::Display for StoredSeeds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "# A seed for each deliberate bug and each rare branch. Written by `just update-seeds`."
        )?;
        for target in Target::all() {
            if let Some(seed) = self.get(target) {
                writeln!(f, "{seed:<13} {}", target.name())?;
            }
        }
        Ok(())
    }
}

/// What a stored seed must show.
#[derive(Clone, Copy, Debug)]
pub enum Target {
    /// The seed fails with this bug, and passes without it.
    Bug(Bug),
    /// The seed reaches this branch, and passes.
    Branch(Branch),
}

/// A seed that shows a target.
#[derive(Clone, Copy, Debug)]
pub struct Finding {
    pub seed: u64,
    /// The invariant that a bug violates.
    pub invariant: Option<&'static str>,
}

/// A seed that fails without any deliberate bug. It must not be replaced by one that passes.
#[derive(Clone, Copy, Debug)]
pub struct FailedSeed {
    pub seed: u64,
    pub invariant: &'static str,
}

/// The runs without a deliberate bug. Many targets have the same seed, and a seed always gives the same result.
#[derive(Debug, Default)]
pub struct IntactRuns(Mutex<BTreeMap<RunKey, Arc<OnceLock<IntactResult>>>>);

type IntactResult = Result<Coverage, FailedSeed>;

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct RunKey {
    seed: u64,
    only: Option<Scenario>,
    ends_at_rest: bool,
}

impl IntactRuns {
    fn result(&self, seed: u64, options: RunOptions) -> IntactResult {
        let key = RunKey { seed, only: options.only, ends_at_rest: options.ends_at_rest };
        let known = Arc::clone(self.0.lock().entry(key).or_default());
        let run = || {
            let outcome = simulate(seed, options);
            match outcome.violation {
                Some(violation) => Err(FailedSeed { seed, invariant: violation.invariant }),
                None => Ok(outcome.coverage),
            }
        };
        known.get_or_init(run).clone()
    }
}

impl Target {
    pub fn all() -> impl Iterator<Item = Self> {
        Branch::RARE.map(Self::Branch).into_iter().chain(Bug::ALL.iter().copied().map(Self::Bug))
    }

    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Bug(bug) => bug.name,
            Self::Branch(branch) => branch.name(),
        }
    }

    /// The only feature of the runs for this target. `None` if it needs several.
    #[must_use]
    pub fn scenario(self) -> Option<Scenario> {
        match self {
            Self::Bug(bug) => Some(bug.scenario),
            Self::Branch(Branch::MirrorWithUndo) => None,
            Self::Branch(_) => Some(Scenario::Main),
        }
    }

    /// A search gives up after this number of relevant seeds.
    #[must_use]
    pub fn seeds_max(self) -> u64 {
        match self {
            Self::Bug(bug) => bug.seeds_max,
            Self::Branch(_) => Branch::RARE_SEEDS,
        }
    }

    /// Runs one seed. Returns `None` if it does not show this target.
    ///
    /// # Errors
    /// If the seed fails without a deliberate bug.
    pub fn replay(self, seed: u64, intact: &IntactRuns) -> Result<Option<Finding>, FailedSeed> {
        let ends_at_rest = !matches!(self, Self::Bug(bug) if bug.is_of_health);
        let options = RunOptions { only: self.scenario(), ends_at_rest, ..RunOptions::default() };
        let run_intact = || intact.result(seed, options);
        match self {
            Self::Bug(bug) => {
                let outcome = simulate(seed, RunOptions { bug: Some(bug), ..options });
                let Some(violation) = outcome.violation else { return Ok(None) };
                run_intact()?;
                Ok(Some(Finding { seed, invariant: Some(violation.invariant) }))
            }
            Self::Branch(branch) => {
                Ok((run_intact()?.count(branch) > 0).then_some(Finding { seed, invariant: None }))
            }
        }
    }

    /// Returns the first seed from `from` on that shows this target, within [`Self::seeds_max`].
    /// If a `former` seed has shown it, three further seeds with that profile precede each one.
    ///
    /// # Errors
    /// If a seed fails without a deliberate bug.
    pub fn search(
        self,
        from: u64,
        former: Option<u64>,
        intact: &IntactRuns,
    ) -> Result<Option<Finding>, FailedSeed> {
        let seeds = from..from.saturating_add(SEARCH_RANGE);
        let is_relevant =
            |seed: &u64| self.is_relevant(&Profile::of(*seed, Length::Short, self.scenario()));
        let former = former.filter(is_relevant).map(|seed| seed % PROFILE_PERIOD);
        seeds
            .filter(is_relevant)
            .zip(1..=self.seeds_max())
            .flat_map(|(seed, turn)| {
                let similar =
                    |back| former.map(|former| former + (3 * turn - back) * PROFILE_PERIOD);
                [similar(2), similar(1), similar(0), Some(seed)]
            })
            .flatten()
            .find_map(|seed| self.replay(seed, intact).transpose())
            .transpose()
    }

    fn is_relevant(self, profile: &Profile) -> bool {
        match self {
            Self::Bug(bug) => bug.is_relevant(profile),
            Self::Branch(Branch::LastCopySetAside) => profile.may_outvote_last_copy(),
            Self::Branch(Branch::UnrecognisedCopy | Branch::LossBeyondPromise) => {
                profile.repeats_damage
            }
            Self::Branch(Branch::RetainedWithoutTime) => {
                matches!(profile.timestamps, Timestamps::Missing | Timestamps::Odd)
            }
            Self::Branch(Branch::MirrorWithUndo) => {
                profile.has_mirrors && profile.undoes && profile.mirrors.own_site == SiteId::West
            }
            Self::Branch(_) => true,
        }
    }
}
