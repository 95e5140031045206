//! What happens to the mirrors of a run. West has mirrors of the topics of east.

use varve_test::simulation::Random;

/// The part of a profile that concerns mirrors.
#[derive(Clone, Copy, Debug)]
pub struct MirrorPlan {
    /// The site of the run's own cluster. A small cluster is the other site.
    pub own_site: SiteId,
    /// The number of brokers of that small cluster.
    pub other_brokers: i32,
    pub ending: Ending,
    /// What happens to one topic of the source.
    pub damage: Option<TopicDamage>,
    /// Whether the source trims a partition while west follows.
    pub trims: bool,
    /// Whether the source deletes a key while its mirror is paused.
    pub deletes_key_in_pause: bool,
    /// Whether the mirror of an application's output lags before a failover.
    pub delays_output: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SiteId {
    East,
    West,
}

/// What follows the start of the mirrors, and the events at their source.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Ending {
    /// The mirrors keep following.
    None,
    Promote,
    /// `promote --no-fence`, after the producers have stopped. Then one of them writes again.
    PromoteUnfenced,
    /// `promote --reverse`, and then the same at east.
    Reverse,
    /// East loses its power, or stays. Then it follows west.
    Failover,
    /// Any byte of the source's responses can change. Such a run has no other events.
    HostileSource,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TopicDamage {
    /// By an unclean election.
    LostRecords,
    Deleted,
    Recreated,
}

impl MirrorPlan {
    pub(super) fn draw(random: &mut Random) -> Self {
        use Ending::{Failover, Promote, PromoteUnfenced, Reverse};
        use TopicDamage::{Deleted, LostRecords, Recreated};
        let endings = [
            Ending::None,
            Promote,
            PromoteUnfenced,
            Reverse,
            Reverse,
            Failover,
            Failover,
            Failover,
        ];
        let damage = [LostRecords, Recreated, Recreated, Deleted][random.index(4)];
        let plan = Self {
            own_site: [SiteId::East, SiteId::West, SiteId::West][random.index(3)],
            // Most of the time of a run goes to the heartbeats between brokers.
            other_brokers: [1, 1, 1, 3][random.index(4)],
            ending: endings[random.index(endings.len())],
            damage: random.one_in(3).then_some(damage),
            trims: random.one_in(2),
            deletes_key_in_pause: random.one_in(3),
            delays_output: random.one_in(3),
        };
        // The other clients of a run survive neither a hostile source nor the script of an unclean election.
        if random.one_in(12) {
            Self { own_site: SiteId::East, ending: Ending::HostileSource, damage: None, ..plan }
        } else if plan.damage == Some(LostRecords) {
            Self { own_site: SiteId::West, other_brokers: 3, ..plan }
        } else {
            plan
        }
    }

    /// Whether a promotion fences the source.
    #[must_use]
    pub fn fences(self) -> bool {
        matches!(self.ending, Ending::Promote | Ending::Reverse)
    }

    /// Whether a failover occurs while the mirror of an application's output lags.
    #[must_use]
    pub fn fails_over_without_output(self) -> bool {
        self.ending == Ending::Failover && self.delays_output
    }
}

impl SiteId {
    #[must_use]
    pub fn other(self) -> Self {
        match self {
            Self::East => Self::West,
            Self::West => Self::East,
        }
    }
}
