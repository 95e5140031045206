//! Faults for the leader of a partition.

use crate::cluster::Cluster;

/// A fault that affects the leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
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
    /// Injects the fault into broker `victim`, or into all brokers.
    ///
    /// # Panics
    /// If the broker does not end as expected.
    pub fn inject(self, cluster: &mut Cluster, victim: i32) {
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
