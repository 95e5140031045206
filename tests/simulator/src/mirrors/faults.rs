//! Random faults of both clusters, and of the links between them.

use tokio::time::sleep;

use super::Run;
use super::link::LinkFault;
use super::site::Site;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Crash,
    PowerCut,
    Pause,
    Partition,
    Isolation,
    SlowDisk,
    /// All machines lose their power.
    Outage,
}

impl Run {
    /// The faults end at a random time: before, during or after the ending.
    pub(super) async fn inject_faults(&self) {
        let end = self.west.cluster.now() + self.draw_time(3_000..=30_000);
        let has_time = || self.west.cluster.now() < end;
        let of_machines = async |site| {
            while has_time() {
                self.pause(0..=6_000).await;
                self.disturb_machines(site).await;
            }
        };
        let of_link = async |site| {
            while has_time() {
                self.pause(0..=6_000).await;
                self.disturb_link(site).await;
            }
        };
        let Self { east, west, .. } = self;
        tokio::join!(biased; of_machines(east), of_machines(west), of_link(east), of_link(west));
    }

    /// Ends all faults, and waits until all replicas are in sync.
    pub(super) async fn repair(&self) {
        tracing::info!("RUN repairs all");
        for site in self.sites() {
            site.link.repair();
            repair_machines(site);
        }
        for site in self.sites() {
            site.cluster.settled().await.expect("a cluster recovers");
        }
    }

    async fn disturb_machines(&self, site: &Site) {
        use Fault::*;
        let _exclusive = site.machines.lock().await;
        let cluster = &site.cluster;
        let broker = self.pick(&cluster.brokers());
        let fault = self.pick(&[Crash, PowerCut, Pause, Partition, Isolation, SlowDisk, Outage]);
        let lasting = self.draw_time(0..=4_000);
        tracing::info!(site = ?site.id, %broker, ?fault, ?lasting, "RUN");
        match fault {
            Crash => cluster.crash(broker),
            PowerCut => cluster.power_cut(broker),
            Pause => cluster.stop(broker),
            Partition => cluster.partition(&[broker], &cluster.brokers()),
            Isolation => cluster.isolate(broker),
            SlowDisk => cluster.delay_syncs(broker, self.draw_time(20..=2_000), lasting),
            Outage => cluster.brokers().into_iter().for_each(|broker| cluster.power_cut(broker)),
        }
        sleep(lasting).await;
        repair_machines(site);
    }

    async fn disturb_link(&self, site: &Site) {
        use LinkFault::*;
        let fault = self.pick(&[Cut, Stall, Slow, Corrupt]);
        let machine = self.pick(&[None, None, Some(0), Some(1), Some(2)]);
        let lasting = self.draw_time(0..=5_000);
        tracing::info!(from = ?site.id, ?machine, ?fault, ?lasting, "RUN");
        site.link.disturb(fault, machine);
        sleep(lasting).await;
        site.link.repair();
    }
}

pub(super) fn repair_machines(site: &Site) {
    site.cluster.heal();
    for broker in site.cluster.brokers() {
        site.cluster.resume(broker);
        site.cluster.restart(broker);
    }
}
