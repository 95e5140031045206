//! What the brokers report about the cluster and about themselves.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use varve_client::activity::{BrokerActivity, Incident};
use varve_client::describe_mirrors::MirrorDescription;
use varve_client::{
    Admin, AdminError, ClusterDescription, ClusterEvent, DescribedDenial, ErrorCode, Subject,
    Transition,
};
use varve_controller::overview::ClusterOverview;

use crate::gather::{Gathered, gather};

/// A broker may need a second for the lag of its followers.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(2_500);
/// Requests about the whole cluster take long only if brokers do not respond.
const GATHER_TIMEOUT: Duration = Duration::from_secs(15);
/// The controller fences a broker within this time after it has failed to respond to `gather`.
const FENCING_TIME: Duration = Duration::from_secs(3);
const EVENTS_MAX: u32 = 2_000;
/// A client often stops at its first error, and somebody looks a little later.
pub(crate) const RECENT_MS: i64 = 120_000;

#[derive(Debug, Default)]
pub struct Facts {
    /// In milliseconds since 1970.
    pub now_ms: i64,
    /// Empty if the user may not describe the cluster.
    pub overview: ClusterOverview,
    /// Of the brokers that have responded.
    pub activity: BTreeMap<i32, BrokerActivity>,
    /// Oldest first.
    pub events: Vec<ClusterEvent>,
    /// Of the last two minutes, oldest first.
    pub denials: Vec<DescribedDenial>,
    /// Sorted by name.
    pub mirrors: Vec<MirrorDescription>,
    /// Brokers that send heartbeats, but do not respond at their advertised address.
    pub unreachable: BTreeMap<i32, String>,
    /// What could not be checked, and why.
    pub gaps: Vec<String>,
}

impl Facts {
    /// Asks all brokers. The rates of topics are the means over `window`.
    ///
    /// # Errors
    /// If no broker describes the cluster.
    pub async fn gather(admin: &Admin, now_ms: i64, window: Duration) -> Result<Self, AdminError> {
        let gap = match tokio::time::timeout(GATHER_TIMEOUT, gather(admin)).await {
            Ok(Ok(Gathered { overview, cluster })) => {
                let mut unreachable = unreachable(&overview, &cluster);
                if !unreachable.is_empty() {
                    tokio::time::sleep(FENCING_TIME).await;
                    let later = admin.describe_all_brokers().await;
                    let later = later
                        .map(|cluster| self::unreachable(&overview, &cluster))
                        .unwrap_or_default();
                    unreachable.retain(|id, _| later.contains_key(id));
                }
                return Ok(Self { unreachable, ..Self::of(admin, overview, now_ms, window).await });
            }
            Ok(Err(error)) if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) => {
                "the user needs Describe and DescribeConfigs on the cluster"
            }
            Ok(Err(error)) => return Err(error),
            Err(_) => "the brokers do not respond in time",
        };
        let gaps = vec![format!("brokers, quotas and denials, because {gap}")];
        Ok(Self { now_ms, gaps, ..Self::default() })
    }

    /// Completes an overview with what its running brokers report.
    pub async fn of(
        admin: &Admin,
        overview: ClusterOverview,
        now_ms: i64,
        window: Duration,
    ) -> Self {
        let ids: Vec<i32> = overview
            .brokers
            .iter()
            .filter(|broker| !broker.is_fenced)
            .map(|broker| broker.id)
            .collect();
        let (activity, security, events, mirrors) = tokio::join!(
            ask_each(&ids, |id| admin.describe_activity(id, window)),
            ask_each(&ids, |id| admin.describe_security(Some(id))),
            tokio::time::timeout(RESPONSE_TIMEOUT, admin.describe_events(None, 0, EVENTS_MAX)),
            tokio::time::timeout(RESPONSE_TIMEOUT, admin.describe_mirrors()),
        );
        let mut denials = Vec::new();
        for (id, security) in security {
            // Each broker has its own clock.
            let since_ms = activity.get(&id).map_or(now_ms, |activity| activity.now_ms) - RECENT_MS;
            denials
                .extend(security.denials.into_iter().filter(|denial| denial.time_ms >= since_ms));
        }
        denials.sort_by_key(|denial| denial.time_ms);
        let silent = ids.iter().filter(|id| !activity.contains_key(id));
        let gaps =
            silent.map(|id| format!("broker {id}, because it has not described its activity"));
        let events = events.ok().and_then(Result::ok).unwrap_or_default();
        Self {
            now_ms,
            gaps: gaps.collect(),
            overview,
            activity,
            events,
            denials,
            mirrors: mirrors.ok().and_then(Result::ok).unwrap_or_default().mirrors,
            unreachable: <_>::default(),
        }
    }

    /// The incidents that happened within `age_ms_max`, with their brokers.
    pub(crate) fn incidents(&self, age_ms_max: i64) -> impl Iterator<Item = (i32, &Incident)> {
        self.activity.iter().flat_map(move |(id, activity)| {
            let is_wanted =
                move |incident: &&Incident| activity.now_ms - incident.last_ms <= age_ms_max;
            activity.incidents.iter().filter(is_wanted).map(|incident| (*id, incident))
        })
    }

    /// The incidents that a broker has found at its last sample.
    pub(crate) fn lasting_incidents(&self, broker: i32) -> impl Iterator<Item = &Incident> {
        self.activity.get(&broker).into_iter().flat_map(move |activity| {
            // A broker records them just before the sample.
            let since_ms = activity.samples.last().map_or(0, |sample| sample.time_ms) - 1_000;
            activity.incidents.iter().filter(move |incident| incident.last_ms >= since_ms)
        })
    }

    /// The latest event of a subject with a wanted transition.
    pub(crate) fn last_event(
        &self,
        subject: &Subject,
        is_wanted: impl Fn(&Transition) -> bool,
    ) -> Option<&ClusterEvent> {
        self.events.iter().rfind(|event| event.subject == *subject && is_wanted(&event.transition))
    }
}

/// The addresses of the brokers that have not responded, although the controller has not fenced them.
fn unreachable(overview: &ClusterOverview, cluster: &ClusterDescription) -> BTreeMap<i32, String> {
    let is_silent = |id| overview.brokers.iter().any(|broker| broker.id == id && broker.is_fenced);
    let found = cluster.brokers.iter().filter(|broker| {
        overview.controller.is_some() && !broker.is_fenced && is_silent(broker.id)
    });
    found.map(|broker| (broker.id, format!("{}:{}", broker.host, broker.port))).collect()
}

/// Asks brokers at the same time. Those that fail or are late are missing in the result.
pub async fn ask_each<T, F: Future<Output = Result<T, AdminError>>>(
    brokers: &[i32],
    ask: impl Fn(i32) -> F,
) -> BTreeMap<i32, T> {
    let responses = brokers.iter().map(|id| tokio::time::timeout(RESPONSE_TIMEOUT, ask(*id)));
    let responses = join_all(responses.collect::<Vec<_>>()).await;
    brokers
        .iter()
        .zip(responses)
        .filter_map(|(id, response)| Some((*id, response.ok()?.ok()?)))
        .collect()
}
