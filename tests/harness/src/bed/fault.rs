//! The kinds of faults: their names, and how long each lasts. `faults` implements them.

use std::fmt;
use std::ops::Range;

use clap::ValueEnum;

/// A kind of fault. Most affect one broker: the leader of a partition that clients write to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, ValueEnum)]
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
    #[value(name = "cut-off")]
    Isolate,
    /// A broker is partitioned from the other brokers, but clients reach it.
    #[value(name = "cut-peers")]
    IsolateFromBrokers,
    /// A broker is partitioned from clients, but the other brokers reach it.
    #[value(name = "cut-clients")]
    IsolateFromClients,
    /// A network partition in one direction: either all packets from a broker are lost, or all
    /// packets to it.
    OneWay,
    /// Two brokers do not reach each other. The third one reaches both.
    #[value(name = "cut-pair")]
    PartitionPair,
    /// The connections of a broker are closed repeatedly.
    Reset,
    /// The link of a broker has a low bandwidth and a queue.
    SlowLink,
    /// Everything that a broker sends is delayed.
    #[value(name = "late-link")]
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
    /// The object store does not respond. Needs --tiered, as the next two do.
    StopStore,
    /// The object store runs only for a twentieth of the time.
    SlowStore,
    /// The object store is killed, and starts again.
    RestartStore,
}

impl Fault {
    /// The faults of a short run.
    pub const SHORT: [Self; 6] =
        [Self::Kill, Self::Pause, Self::OneWay, Self::Isolate, Self::PowerCut, Self::FullDisk];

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

    pub const fn needs_store(self) -> bool {
        matches!(self, Self::StopStore | Self::SlowStore | Self::RestartStore)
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

/// The name on the command line.
impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().ok_or(fmt::Error)?.get_name())
    }
}
