//! The work that operations in the history need while they can be undone.
//!
//! - `erasure`: removes purged records from the broker's disk.
//! - `group_room`: finds the deleted topics whose offsets fill the memory of groups.
//! - `holdings`: estimates what the broker holds for each operation.
//! - `offsets`: stores the old offsets of groups, and brings them back.
//! - `retention`: hides the records that a shortened retention removes.
//! - `room`: gives up kept records before the broker is short of disk space or memory.
//!
//! `varve_metadata::History` explains what is kept, and the controller decides.

mod erasure;
mod group_room;
mod holdings;
mod offsets;
mod retention;
mod room;

use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;
use varve_controller::ExpireOperations;

pub(crate) use self::holdings::kept_bytes;
pub(crate) use self::offsets::{on_restore_offsets, record_offsets, restore_offsets};
pub(crate) use self::retention::partition_trim;
use crate::broker::Broker;

/// How often each kind of work is checked. The free space is measured as often.
const TICK: Duration = Duration::from_millis(500);

/// Runs until it is dropped. No kind of work waits for another one.
pub(crate) async fn run(broker: Arc<Broker>) {
    tokio::join!(
        expire(&broker),
        retention::run(&broker),
        room::run(&broker),
        erasure::run(&broker)
    );
}

/// On the controller: drops the operations whose time has passed.
async fn expire(broker: &Broker) {
    let metadata = &broker.metadata;
    loop {
        sleep(TICK).await;
        let image = metadata.committed();
        if metadata.is_controller()
            && metadata.allows_expiry()
            && broker.may_clean_up(&image)
            && ExpireOperations::is_due(&image, metadata.fixed(), metadata.now().wall)
        {
            // After an error, the next tick tries again.
            let _ = metadata.submit(ExpireOperations).await;
        }
    }
}
