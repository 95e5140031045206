//! The kinds of faults: their names, and how long each lasts. `faults` implements them.

use std::ops::Range;

/// A kind of fault. Most affect one broker: the leader of a partition that clients write to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Fault {
    /// SIGKILL.
    Kill,
    /// SIGKILL to all brokers at once.
    KillAll,
    /// SIGSTOP, and later SIGCONT.
    Pause,
    /// SIGTERM: the broker shuts down cleanly.
    Stop,
    /// Every broker in turn shuts down and starts again.
    Rolling,
    /// A broker is partitioned from all other hosts.
    Isolate,
    /// A broker is partitioned from the other brokers, but clients reach it.
    IsolateFromBrokers,
    /// A broker is partitioned from clients, but the other brokers reach it.
    IsolateFromClients,
    /// A network partition in one direction: either all packets from a broker are lost, or all
    /// packets to it.
    OneWay,
    /// Two brokers do not reach each other. The third one reaches both.
    PartitionPair,
    /// The connections of a broker are closed repeatedly.
    Reset,
    /// The link of a broker has a low bandwidth and a queue.
    SlowLink,
    /// Everything that a broker sends is delayed.
    DelayedLink,
    /// Some of the packets to a broker are lost.
    LossyLink,
    /// A broker's disk is full.
    FullDisk,
    /// A broker's disk is slow.
    SlowDisk,
    /// The machine of a broker loses power. Data that was not synced is lost.
    PowerCut,
    /// All machines lose power at once.
    PowerCutAll,
    /// The kernel fails to write back what a broker wrote.
    WritebackError,
    /// A broker restarts with a file that is corrupt, shortened or missing.
    Corruption,
    /// A broker restarts, and cannot read one of its files for a while.
    ReadError,
    /// A broker restarts with an empty disk.
    NewDisk,
    /// A broker restarts with a backup of its data directory.
    OldCopy,
    /// The wall clock of a broker jumps by hours, forward and back.
    ClockJump,
    /// Brokers are killed and start with other settings. Some of these starts are interrupted as
    /// well.
    NewSettings,
    /// All brokers end and start again with other addresses.
    NewAddresses,
}

impl Fault {
    /// All faults.
    pub const ALL: [Self; 26] = [
        Self::Kill,
        Self::KillAll,
        Self::Pause,
        Self::Stop,
        Self::Rolling,
        Self::Isolate,
        Self::IsolateFromBrokers,
        Self::IsolateFromClients,
        Self::OneWay,
        Self::PartitionPair,
        Self::Reset,
        Self::SlowLink,
        Self::DelayedLink,
        Self::LossyLink,
        Self::FullDisk,
        Self::SlowDisk,
        Self::PowerCut,
        Self::PowerCutAll,
        Self::WritebackError,
        Self::Corruption,
        Self::ReadError,
        Self::NewDisk,
        Self::OldCopy,
        Self::ClockJump,
        Self::NewSettings,
        Self::NewAddresses,
    ];

    /// The faults of a short run.
    pub const SHORT: [Self; 6] =
        [Self::Kill, Self::Pause, Self::OneWay, Self::Isolate, Self::PowerCut, Self::FullDisk];

    /// The name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::KillAll => "kill-all",
            Self::Pause => "pause",
            Self::Stop => "stop",
            Self::Rolling => "rolling",
            Self::Isolate => "cut-off",
            Self::IsolateFromBrokers => "cut-peers",
            Self::IsolateFromClients => "cut-clients",
            Self::OneWay => "one-way",
            Self::PartitionPair => "cut-pair",
            Self::Reset => "reset",
            Self::SlowLink => "slow-link",
            Self::DelayedLink => "late-link",
            Self::LossyLink => "lossy-link",
            Self::FullDisk => "full-disk",
            Self::SlowDisk => "slow-disk",
            Self::PowerCut => "power-cut",
            Self::PowerCutAll => "power-cut-all",
            Self::WritebackError => "writeback-error",
            Self::Corruption => "corruption",
            Self::ReadError => "read-error",
            Self::NewDisk => "new-disk",
            Self::OldCopy => "old-copy",
            Self::ClockJump => "clock-jump",
            Self::NewSettings => "new-settings",
            Self::NewAddresses => "new-addresses",
        }
    }

    /// Returns the variant with this name.
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|fault| fault.name() == name)
    }

    /// How long the fault lasts, in milliseconds.
    pub const fn duration_ms(self) -> Range<u64> {
        match self {
            Self::Kill | Self::Stop => 100..1_500,
            Self::KillAll
            | Self::Rolling
            | Self::PowerCutAll
            | Self::Corruption
            | Self::ReadError
            | Self::NewDisk
            | Self::OldCopy
            | Self::NewSettings
            | Self::NewAddresses => 0..300,
            Self::PowerCut => 0..1_000,
            Self::Reset => 1_000..2_500,
            Self::Pause => 800..3_000,
            _ => 1_200..4_000,
        }
    }

    /// Whether a broker may end by itself because of this fault. A broker whose disk fails shuts
    /// down, so that another one leads.
    pub const fn may_end_broker(self) -> bool {
        matches!(self, Self::PowerCut | Self::PowerCutAll | Self::WritebackError)
    }

    /// Whether the fault damages a disk. All brokers may lose power at the same time.
    pub const fn is_damage(self) -> bool {
        matches!(self, Self::Corruption | Self::ReadError | Self::NewDisk | Self::OldCopy)
    }

    /// Whether the fault may lose records that brokers acknowledged from their page cache
    /// (`write.caching`).
    pub const fn may_lose_page_cache(self) -> bool {
        self.is_damage()
            || matches!(
                self,
                Self::NewSettings | Self::PowerCut | Self::PowerCutAll | Self::WritebackError
            )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fault_names_round_trip() {
        for fault in Fault::ALL {
            assert_eq!(Fault::parse(fault.name()), Some(fault));
        }
        assert_eq!(Fault::parse("kills"), None);
    }
}
