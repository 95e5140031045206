//! Faults for the leader of a partition.

use crate::cluster::Cluster;

/// A fault that affects the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaderFault {
    /// SIGKILL.
    Kill,
    /// SIGSTOP. SIGCONT follows when another broker leads.
    Pause,
    /// SIGTERM: the broker shuts down cleanly.
    Terminate,
    /// SIGKILL to all brokers at once.
    KillAll,
}

impl LeaderFault {
    /// The name on the command line.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Kill => "kill",
            Self::Pause => "pause",
            Self::Terminate => "terminate",
            Self::KillAll => "kill-all",
        }
    }

    /// Returns the variant with this name.
    pub fn parse(name: &str) -> Option<Self> {
        let all = [Self::Kill, Self::Pause, Self::Terminate, Self::KillAll];
        all.into_iter().find(|leader_fault| leader_fault.name() == name)
    }

    /// Injects the fault into broker `victim`, or into all brokers.
    ///
    /// # Panics
    /// If the broker does not end as expected.
    pub fn hit(self, cluster: &mut Cluster, victim: i32) {
        match self {
            Self::Kill => cluster.broker(victim).kill(),
            Self::Pause => cluster.broker(victim).pause(),
            Self::Terminate => {
                let status = cluster.broker(victim).terminate();
                assert!(status.success(), "broker {victim} ended with {status} after SIGTERM");
            }
            Self::KillAll => {
                cluster.kill_all();
                cluster.restart_all();
            }
        }
    }

    /// Repairs the fault.
    ///
    /// # Panics
    /// If a broker does not start.
    pub fn heal(self, cluster: &mut Cluster, victim: i32) {
        match self {
            Self::Kill | Self::Terminate => cluster.broker(victim).restart(),
            Self::Pause => cluster.broker(victim).resume(),
            Self::KillAll => {}
        }
    }
}
