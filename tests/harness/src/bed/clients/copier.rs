//! Members of a group that process records exactly once with the client crate: each transaction
//! reads records of one topic, and writes to the other one.

use std::error::Error;
use std::time::Duration;

use varve_client::{ConsumerRecord, Transaction};

use crate::bed::clients::context::{
    ClientContext, ClientControl, RETRY_PAUSE, TRANSACTION_TIMEOUT, connect,
};
use crate::bed::clients::reader::record_poll;
use crate::bed::clients::transactions::TransactionSender;
use crate::checker::{Event, TransactionOutcome};
use crate::clock::monotonic_ns;

/// The number of records that each transaction writes.
const COPIES: usize = 2;

/// Processes records whenever producers may send. It leaves the group when they may not, so that
/// the next member starts at the committed offsets.
pub(super) async fn work(
    name: &str,
    group: &str,
    context: &ClientContext,
    control: &ClientControl,
) {
    let Some(client) = connect(context, control).await else { return };
    while control.opened().await {
        let process = context.recorder.open(name);
        let sender = TransactionSender { process, count: 0, context };
        let mut copier = Copier { group, polled_ns: monotonic_ns(), sender, control };
        let copying = client
            .exactly_once(group)
            .read([context.topic.as_str()])
            .consumer(|consumer| consumer.session_timeout(Duration::from_secs(10)))
            .producer(|producer| {
                producer.transaction_timeout(TRANSACTION_TIMEOUT).linger(Duration::ZERO)
            })
            .run_until(control.closed(), async |records, transaction| {
                copier.copy(records, transaction).await
            });
        let ended = copying.await;
        context.recorder.note(process, Event::Retired);
        if ended.is_err() {
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

struct Copier<'a> {
    group: &'a str,
    /// The next poll started after this time.
    polled_ns: u64,
    sender: TransactionSender<'a>,
    control: &'a ClientControl,
}

impl Copier<'_> {
    /// Writes the records of one transaction. Returns an error if it must be aborted.
    async fn copy(
        &mut self,
        records: Vec<ConsumerRecord>,
        transaction: &Transaction,
    ) -> Result<(), Box<dyn Error + Send + Sync>> {
        if !self.control.is_open() {
            return Err("producers may not send now".into());
        }
        self.sender.note(Event::BeginTransaction { group: Some(self.group.to_owned()) });
        record_poll(self.sender.process, self.polled_ns, &records, self.sender.context);
        let mut written = Ok(());
        for _ in 0..COPIES {
            written = self.sender.send(transaction).await;
            if written.is_err() {
                break;
            }
        }
        // The client crate commits the transaction now, and does not report the outcome.
        let outcome = match written {
            Ok(()) => TransactionOutcome::Unknown,
            Err(_) => TransactionOutcome::Aborted,
        };
        self.polled_ns = monotonic_ns();
        self.sender.note(Event::EndTransaction { since_ns: self.polled_ns, outcome });
        Ok(written?)
    }
}
