//! The disk of a broker starts again after another one has served under its ID.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::sleep;
use varve_storage::{SimDisk, mark_restored};
use varve_test::{BrokerId, TestCluster};

const SECOND: Duration = Duration::from_secs(1);
const OLD_PORT: u16 = 9192;
const NEW_PORT: u16 = 9193;

thread_local! {
    /// The internal port of the next broker that starts.
    static PORT: Cell<u16> = const { Cell::new(OLD_PORT) };
}

async fn start() -> TestCluster {
    PORT.set(OLD_PORT);
    let builder = TestCluster::builder()
        .configure(|config, _| config.listeners.internal.bind.set_port(PORT.get()));
    builder.start().await
}

/// Restarts a broker with another disk, and returns its former one.
async fn swap(cluster: &TestCluster, broker: BrokerId, disk: &SimDisk, port: u16) -> SimDisk {
    cluster.crash(broker);
    let former = cluster.disk(broker).copy();
    sleep(3 * SECOND).await;
    cluster.restore_disk(broker, disk);
    PORT.set(port);
    cluster.restart(broker);
    cluster.expect_exit(broker);
    sleep(5 * SECOND).await;
    former
}

/// Regression: the old machine took over while its successor was down, and locked it out.
#[test]
fn a_replaced_disk_returns_only_if_it_is_put_back() {
    let broker = BrokerId(1);
    for (port, is_marked, returns) in
        [(OLD_PORT, false, false), (OLD_PORT, true, true), (NEW_PORT, false, true)]
    {
        varve_test::run(async {
            let cluster = start().await;
            let old = swap(&cluster, broker, &SimDisk::new(1), NEW_PORT).await;
            cluster.settled().await.unwrap();
            if is_marked {
                mark_restored(&old, 1, "metadata").unwrap();
            }
            let successor = swap(&cluster, broker, &old, port).await;
            assert_eq!(cluster.is_running(broker), returns, "port {port}, marked: {is_marked}");
            if !returns {
                swap(&cluster, broker, &successor, NEW_PORT).await;
            }
            cluster.settled().await.unwrap();
        });
    }
}

/// Regression: their epochs had passed those of their successors, so the third voter accepted them.
#[test]
fn replaced_voters_that_have_formed_a_cluster_exit_when_they_reach_the_real_one() {
    varve_test::run(async {
        let cluster = start().await;
        let replaced = [BrokerId(1), BrokerId(2)];
        let old = replaced.map(|id| cluster.disk(id).copy());
        for id in replaced {
            swap(&cluster, id, &SimDisk::new(1), NEW_PORT).await;
            cluster.settled().await.unwrap();
        }
        let epoch = |id| cluster.newest_image().unwrap().broker(id).unwrap().epoch;
        let successor_epoch = epoch(BrokerId(2));
        cluster.partition(&replaced, &[BrokerId(3)]);
        cluster.crash(BrokerId(2));
        for (id, disk) in replaced.into_iter().zip(&old) {
            swap(&cluster, id, disk, OLD_PORT).await;
        }
        for id in replaced.repeat(4) {
            swap(&cluster, id, &cluster.disk(id).copy(), OLD_PORT).await;
        }
        assert!(replaced.iter().all(|id| epoch(*id) > successor_epoch));
        cluster.heal();
        sleep(5 * SECOND).await;
        assert_eq!([1, 2, 3].map(|id| cluster.is_running(BrokerId(id))), [false, false, true]);
    });
}
