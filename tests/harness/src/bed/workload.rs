//! The clients of the bed. Those of librdkafka run on their own host.

use crate::bed::network;
use crate::clients::{ClientContext, Clients, CopyJob, MemberStyle, ProducerStyle};

const PRODUCERS: [ProducerStyle; 3] =
    [ProducerStyle::Steady, ProducerStyle::Batched, ProducerStyle::Impatient];
/// The consumer groups of the client crate and of librdkafka.
const GROUPS: [&str; 2] = ["bed-crate", "bed-librdkafka"];
/// The clients of the crate that write and read in transactions.
const TRANSACTIONS: [&str; 2] = ["crate-transactions-1", "crate-transactions-2"];
/// The clients of the crate that process records exactly once.
const COPIERS: [&str; 2] = ["crate-copier-1", "crate-copier-2"];
const LIBRDKAFKA_COPIER: &str = "librdkafka-copier";

/// The running clients.
pub(super) struct Workload {
    pub(super) clients: Clients,
    /// The number of producers without transactions.
    pub(super) producers: usize,
    /// The names of the clients with transactions.
    pub(super) transactional: Vec<&'static str>,
}

impl Workload {
    /// Starts the clients. Each producer sends `rate` records per second.
    pub(super) fn start(context: &ClientContext, rate: u64, with_librdkafka: bool) -> Self {
        let mut clients = Clients::new(context);
        let mut transactional = [TRANSACTIONS, COPIERS].concat();
        for style in PRODUCERS {
            clients.add_producer(style, rate);
        }
        clients.add_reader(true);
        clients.add_member(MemberStyle::Impatient, GROUPS[0]);
        clients.add_member(MemberStyle::Impatient, GROUPS[0]);
        clients.add_watcher(if with_librdkafka { &GROUPS } else { &GROUPS[..1] });
        for name in TRANSACTIONS {
            clients.add_transactions(name, rate);
        }
        for name in COPIERS {
            clients.add_copier(name, CopyJob::new("bed-copier-crate", context));
        }
        if with_librdkafka {
            clients.set_launcher(network::namespace_command(network::EXTERNAL_CLIENTS));
            clients.add_librdkafka_producer(rate);
            clients.add_librdkafka_member(GROUPS[1]);
            let job =
                CopyJob { abort_interval: 7, ..CopyJob::new("bed-copier-librdkafka", context) };
            clients.add_librdkafka_copier(LIBRDKAFKA_COPIER, &job);
            transactional.push(LIBRDKAFKA_COPIER);
        }
        Self { clients, producers: PRODUCERS.len() + usize::from(with_librdkafka), transactional }
    }
}
