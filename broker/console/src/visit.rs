//! The user of one request, and the client that acts for that user.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use maud::{Html, html};
use varve_client::acl::{Operation, Resource};
use varve_client::{Admin, Client, Dial, Dialing, GroupLag, Stream};
use varve_decode::{Decoder, Registry};
use varve_inspect::ask_each;
use varve_inspect::impact::Preview;
use varve_runtime::clock;
use varve_server::http::ConsoleUser;

use crate::page::Page;

/// Somebody waits for the page, so errors are retried only briefly.
pub(crate) const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// The rates of topics are the means over this time.
pub(crate) const RATE_WINDOW: Duration = Duration::from_secs(30);
/// The schemas that one page downloads from the registry.
const DOWNLOADS_MAX: usize = 64;

#[derive(Clone)]
pub(crate) struct Visit {
    pub(crate) user: ConsoleUser,
    pub(crate) client: Client,
    pub(crate) admin: Admin,
    /// In milliseconds since 1970.
    pub(crate) now_ms: i64,
    registry: Option<Registry>,
}

/// The size of a topic without its followers, and its rates in bytes per second. `None` is unknown.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Usage {
    pub(crate) bytes: Option<u64>,
    pub(crate) rate_in: Option<u64>,
    pub(crate) rate_out: Option<u64>,
}

/// What the brokers have reported of a topic.
#[derive(Clone, Copy, Debug, Default)]
struct Sums {
    bytes: u64,
    rate_in: u64,
    rate_out: u64,
}

/// What all brokers report about their topics and groups.
pub(crate) struct Totals {
    /// `None` if the user may not describe the cluster, or a broker has not responded.
    sums: Option<BTreeMap<String, Sums>>,
    /// Whether all brokers have run long enough to measure rates.
    has_rates: bool,
    /// The topics with a partition whose size no leader reports.
    leaderless: BTreeSet<String>,
    /// Sorted by name.
    pub(crate) groups: Vec<GroupLag>,
    /// The brokers whose groups are missing.
    pub(crate) silent: Vec<i32>,
    down: Vec<i32>,
}

impl Totals {
    pub(crate) fn usage(&self, topic: &str) -> Usage {
        let Some(all) = &self.sums else { return Usage::default() };
        let sums = all.get(topic).copied().unwrap_or_default();
        Usage {
            bytes: (!self.leaderless.contains(topic)).then_some(sums.bytes),
            rate_in: self.has_rates.then_some(sums.rate_in),
            rate_out: self.has_rates.then_some(sums.rate_out),
        }
    }

    /// Says what is missing.
    pub(crate) fn notices(&self) -> Html {
        html! {
            @for id in &self.down { p.card.notice { "Broker " (id) " is down. Partitions without a leader are missing in sizes and lags." } }
            @for id in &self.silent { p.card.notice { "Broker " (id) " does not respond or has no controller, so its groups are missing." } }
        }
    }
}

impl Visit {
    pub(crate) async fn open(
        user: ConsoleUser,
        registry: Option<Registry>,
        is_throttled: Arc<AtomicBool>,
    ) -> Result<Self, Page> {
        let builder = Client::builder(user.bootstrap_address()).client_id("varve-console");
        let builder = builder.api_timeout(CALL_TIMEOUT).request_timeout(CALL_TIMEOUT);
        let tunnels = Tunnels { user: user.clone(), is_throttled };
        let client = builder.dial_with(tunnels).build().await.map_err(Page::unavailable)?;
        Ok(Self { user, admin: client.admin(), client, now_ms: clock::wall().0, registry })
    }

    /// Decodes with the schemas that the user may see. It waits at most `wait_max` for all of them.
    pub(crate) fn decoder(&self, wait_max: Duration) -> Decoder {
        let user = self.user.clone();
        Decoder::new(self.registry.clone())
            .for_topics(move |topic| user.allows(Operation::Read, Resource::topic(topic)))
            .with_limits(DOWNLOADS_MAX, wait_max)
    }

    /// Whether a page offers a change.
    pub(crate) fn may(&self, operation: Operation, resource: Resource<'_>) -> bool {
        !self.user.is_read_only() && self.user.allows(operation, resource)
    }

    pub(crate) fn preview(&self) -> Preview<'_> {
        let may_describe_cluster = self.user.allows(Operation::Describe, Resource::CLUSTER);
        Preview { admin: &self.admin, now_ms: self.now_ms, may_describe_cluster }
    }

    pub(crate) async fn broker_ids(&self) -> Result<Vec<i32>, Page> {
        Ok(self.admin.describe_cluster().await?.brokers.iter().map(|broker| broker.id).collect())
    }

    pub(crate) async fn totals(&self, with_usage: bool) -> Result<Totals, Page> {
        let brokers = self.admin.describe_all_brokers().await?.brokers;
        let [ids, down] = [false, true].map(|is_fenced| {
            Vec::from_iter(
                brokers
                    .iter()
                    .filter(|broker| broker.is_fenced == is_fenced)
                    .map(|broker| broker.id),
            )
        });
        let with_usage = with_usage && self.user.allows(Operation::Describe, Resource::CLUSTER);
        let (activity, lags) = tokio::join!(
            ask_each(if with_usage { &ids } else { &[] }, |id| self
                .admin
                .describe_activity(id, RATE_WINDOW)),
            ask_each(&ids, |id| self.admin.list_lags(id)),
        );
        let is_complete = activity.len() == ids.len();
        let has_rates = activity.values().all(|activity| activity.window_ms > 0);
        let leaderless = match with_usage && !down.is_empty() {
            true => self.leaderless_topics().await?,
            false => BTreeSet::new(),
        };
        let mut usage: BTreeMap<String, Sums> = BTreeMap::new();
        for topic in activity.into_values().flat_map(|activity| activity.topics) {
            let sum = usage.entry(topic.topic).or_default();
            sum.bytes += topic.led_bytes;
            sum.rate_in += topic.bytes_in_per_second;
            sum.rate_out += topic.bytes_out_per_second;
        }
        let silent = ids.into_iter().filter(|id| !lags.contains_key(id)).collect();
        let mut groups: Vec<_> = lags.into_values().flatten().collect();
        groups.sort_by(|left, right| left.group.cmp(&right.group));
        // After a failover, two brokers report a group for a moment.
        groups.dedup_by(|left, right| left.group == right.group);
        let sums = is_complete.then_some(usage);
        Ok(Totals { sums, has_rates, leaderless, groups, silent, down })
    }

    async fn leaderless_topics(&self) -> Result<BTreeSet<String>, Page> {
        let topics = self.admin.list_topics().await?;
        let names: Vec<_> = topics.iter().map(|topic| topic.name.as_str()).collect();
        let mut described = self.admin.describe_topics(&names).await?;
        described.retain(|(_, topic)| {
            let mut partitions = topic.iter().flat_map(|topic| &topic.partitions);
            partitions.any(|partition| partition.leader.is_none())
        });
        Ok(described.into_iter().map(|(name, _)| name).collect())
    }
}

struct Tunnels {
    user: ConsoleUser,
    is_throttled: Arc<AtomicBool>,
}

impl Dial for Tunnels {
    fn dial(&self, host: &str, port: u16) -> Dialing {
        let stream = self.user.connect(host, port, Arc::clone(&self.is_throttled));
        let stream = stream.map(|stream| Box::new(stream) as Box<dyn Stream>);
        Box::pin(std::future::ready(stream))
    }
}

impl std::fmt::Debug for Tunnels {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("Tunnels").field(&self.user.name()).finish()
    }
}
