//! Causes that several questions share: the quorum, sick brokers, certificates, quotas and denials.

use std::collections::BTreeMap;

use varve_client::Transition::{Ejected, Fenced, ShuttingDown, Unfenced};
use varve_client::acl::{Operation, Resource, USER_PREFIX};
use varve_client::activity::{Incident, IncidentKind};
use varve_client::condition::{BrokerFault, Condition, SetupRisk};
use varve_client::quota::QuotaKey;
use varve_client::{AuditOutcome, DescribedDenial, FaultyBroker, Subject};
use varve_controller::overview::BrokerOverview;

use crate::facts::{Facts, RECENT_MS};
use crate::finding::{Finding, quote, some_of};
use crate::timestamp::readable;
use crate::units::{latency, plural, size, span};

/// A client that is throttled sends a request at least this often, unless it is far above its quota.
const THROTTLE_AGE_MS_MAX: i64 = 30_000;
/// A broker is unstable if it has failed this often within the window, and also recently.
const FAILURES_MIN: usize = 3;
const FAILURE_WINDOW_MS: i64 = 600_000;

/// The causes if a client cannot connect, because these brokers serve no clients.
#[must_use]
pub fn why_not_served(faulty: &[FaultyBroker]) -> Vec<Finding> {
    let finding = |broker: &FaultyBroker| {
        let conditions = vec![Condition::DiskFault { fault: broker.fault }];
        let overview = BrokerOverview { id: broker.id, conditions, ..BrokerOverview::default() };
        let refusal = format!("it responds at {}, but serves no clients", broker.address);
        Some(Facts::default().sickness(&overview)?.evidence(refusal))
    };
    faulty.iter().filter_map(finding).collect()
}

fn failed_disk(broker: i32) -> Finding {
    Finding::new("failed-disk", format!("broker {broker} has a failed disk"))
        .evidence("a write or a sync has failed; the broker's log has the error".to_owned())
        .next("repair or replace the disk, then restart the broker", "varve cluster health --watch")
}

fn processor_limit(broker: i32) -> Finding {
    Finding::new(
        "processor-limit",
        format!("broker {broker} has a {}", BrokerFault::ProcessorLimit),
    )
    .evidence(
        "the kernel has throttled it in most periods of its CPU quota, so its disk and its links look slow too"
            .to_owned(),
    )
    .next(
        "raise or remove the CPU limit of its container or service",
        "varve cluster health --watch",
    )
}

impl Facts {
    /// A lost quorum, and then what is wrong with each wanted broker.
    pub(crate) fn broker_causes(&self, is_wanted: impl Fn(i32) -> bool) -> Vec<Finding> {
        self.broker_causes_with("", is_wanted)
    }

    /// Appends `effect` to the causes that can make a replica unavailable.
    pub(crate) fn broker_causes_with(
        &self,
        effect: &str,
        is_wanted: impl Fn(i32) -> bool,
    ) -> Vec<Finding> {
        let with_effect = |finding: Finding| Finding { cause: finding.cause + effect, ..finding };
        let brokers = self.overview.brokers.iter().filter(|broker| is_wanted(broker.id));
        let causes =
            brokers.filter_map(|broker| self.absence(broker).or_else(|| self.sickness(broker)));
        let is_down =
            |id| self.overview.brokers.iter().any(|broker| broker.id == id && broker.is_fenced);
        // DNS drops the name of a stopped container, so it comes first only for a running broker.
        let of_running = self.failed_lookup(&is_wanted, |id| !is_down(id));
        let of_absent = self.failed_lookup(&is_wanted, is_down).filter(|_| of_running.is_none());
        of_running
            .into_iter()
            .chain(self.lost_quorum())
            .chain(causes)
            .chain(of_absent)
            .chain(self.short_lease(&is_wanted))
            .map(with_effect)
            .chain(self.expired_certificates(&is_wanted))
            .chain(self.instabilities(&is_wanted).map(with_effect))
            .collect()
    }

    pub(crate) fn instabilities(
        &self,
        is_wanted: impl Fn(i32) -> bool,
    ) -> impl Iterator<Item = Finding> {
        let ids = self.overview.brokers.iter().map(|broker| broker.id);
        ids.filter(move |id| is_wanted(*id)).filter_map(|id| self.instability(id))
    }

    /// Without a quorum, the lookups of all brokers matter.
    fn failed_lookup(
        &self,
        is_wanted: impl Fn(i32) -> bool,
        is_target: impl Fn(i32) -> bool,
    ) -> Option<Finding> {
        let matters = |id| is_wanted(id) || self.overview.controller.is_none();
        let (id, condition) = self.overview.brokers.iter().find_map(|reporter| {
            let is_lookup = |condition: &&Condition| match condition {
                Condition::LookupFailure { broker, .. } => {
                    is_target(*broker) && (matters(*broker) || matters(reporter.id))
                }
                _ => false,
            };
            Some((reporter.id, reporter.conditions.iter().find(is_lookup)?))
        })?;
        let finding = Finding::new("dns", "DNS does not resolve the name of a broker".to_owned())
            .evidence(format!("broker {id} {condition}"));
        Some(finding.next(
            "check the name servers; in a container, a name may exist only while its broker runs",
            "varve cluster health --watch",
        ))
    }

    fn short_lease(&self, is_wanted: impl Fn(i32) -> bool) -> Option<Finding> {
        let condition = Condition::RiskySetup { risk: SetupRisk::ShortLease };
        let mut brokers = self.overview.brokers.iter().filter(|broker| is_wanted(broker.id));
        let id = brokers.find(|broker| broker.conditions.contains(&condition))?.id;
        let finding =
            Finding::new("short-lease", format!("broker {id} is far from the other brokers"))
                .evidence("its lease ends before the next heartbeat returns".to_owned());
        Some(finding.next(
            "give brokers more time; a frozen broker is then replaced later",
            "varve cluster config set broker.session.timeout.ms=9000",
        ))
    }

    fn lost_quorum(&self) -> Option<Finding> {
        let overview = Some(&self.overview)
            .filter(|overview| overview.controller.is_none() && !overview.brokers.is_empty())?;
        let down =
            overview.brokers.iter().filter(|broker| broker.is_fenced).map(|broker| broker.id);
        let finding = Finding::new(
            "no-quorum",
            "the cluster has no controller, because the metadata quorum has no majority",
        )
        .evidence(format!("brokers that do not respond: {}", some_of(down)))
        .evidence(
            "without a controller, no leader is elected and no in-sync set changes".to_owned(),
        );
        Some(finding.next(
            "start the brokers that are down, and wait for the quorum",
            "varve cluster health --watch",
        ))
    }

    fn absence(&self, broker: &BrokerOverview) -> Option<Finding> {
        let id = broker.id;
        // It has responded.
        if broker.disk_fault().is_some() {
            return None;
        }
        if let Some(address) = self.unreachable.get(&id) {
            let finding = Finding::new(
                "unreachable-address",
                format!("broker {id} advertises {address}, which does not respond"),
            )
            .evidence(
                "the controller has not fenced it, but clients on this machine cannot use it; a frozen broker looks the same until broker.session.timeout.ms has passed"
                    .to_owned(),
            );
            let advice = "if this listener is for another network, choose another one with --brokers; otherwise correct its `advertised` and restart the broker, or open the firewall";
            return Some(finding.next(advice, "varve config explain listeners.kafka.advertised"));
        }
        if !broker.is_fenced {
            return None;
        }
        let stop = self.last_event(&Subject::Broker { id }, |transition| {
            matches!(transition, ShuttingDown { .. } | Unfenced)
        });
        if let Some(stop) =
            stop.filter(|event| event.transition == ShuttingDown { has_failed_disk: true })
        {
            return Some(failed_disk(id).since(stop.time_ms));
        }
        // Without a controller, nobody fences a broker, and the last such event is from an earlier outage.
        let event = self
            .last_event(&Subject::Broker { id }, |transition| {
                matches!(transition, Fenced | Unfenced)
            })
            .filter(|event| event.transition == Fenced);
        let finding = Finding::new("broker-down", format!("broker {id} is down"))
            .since(event.map(|event| event.time_ms))
            .evidence(event.map_or("it does not respond".to_owned(), |event| {
                format!("the controller has fenced it ({})", event.reason)
            }));
        Some(finding.next(
            format!("start broker {id}, whose log says why it has stopped; if it runs, check its machine, its network and DNS"),
            "varve cluster health --watch",
        ))
    }

    /// A broker that keeps crashing or freezing looks healthy in between.
    fn instability(&self, id: i32) -> Option<Finding> {
        let subject = Subject::Broker { id };
        let mut failures = Vec::new();
        let mut is_planned = false;
        for event in self.events.iter().filter(|event| event.subject == subject) {
            match event.transition {
                ShuttingDown { .. } => is_planned = true,
                Unfenced => is_planned = false,
                Fenced if !is_planned && self.now_ms - event.time_ms <= FAILURE_WINDOW_MS => {
                    failures.push(event);
                }
                _ => {}
            }
        }
        let first = failures.first()?;
        let last = failures.last()?;
        if failures.len() < FAILURES_MIN || self.now_ms - last.time_ms > RECENT_MS {
            return None;
        }
        let cause = format!("broker {id} keeps crashing, freezing or losing its connection");
        let finding =
            Finding::new("unstable-broker", cause).since(first.time_ms).evidence(format!(
                "the controller has fenced it {}, the last time {} ago ({})",
                plural(failures.len(), "time"),
                span((self.now_ms - last.time_ms).max(0)),
                last.reason
            ));
        Some(finding.next(
            "see its log, and check the memory, the processor limits and the network of its machine; if its pauses are normal, raise broker.session.timeout.ms",
            "varve cluster events --since -10m",
        ))
    }

    fn sickness(&self, broker: &BrokerOverview) -> Option<Finding> {
        let id = broker.id;
        let slow_syncs =
            self.lasting_incidents(id).find(|incident| incident.kind == IncidentKind::SlowSyncs);
        let slow_link = self.slow_links(id).next();
        let fault = broker
            .disk_fault()
            .or(broker.ejected_for)
            .or(slow_syncs.map(|_| BrokerFault::SlowDisk))
            .or(slow_link
                .filter(|_| self.slow_links(id).count() > 1 || self.activity.len() == 2)
                .map(|_| BrokerFault::SlowLink))?;
        let throttling = self.processor_limit(id);
        let fault = if throttling.is_some() { fault.while_throttled() } else { fault };
        let ejection = broker.ejected_for.as_ref().and_then(|_| {
            self.last_event(&Subject::Broker { id }, |transition| *transition == Ejected)
        });
        let incidents = self
            .lasting_incidents(id)
            .filter(|incident| matches!(incident.kind, IncidentKind::DiskFault { .. }))
            .chain(slow_syncs)
            .chain(slow_link.map(|(_, incident)| incident));
        let since_ms = incidents
            .map(|incident| incident.since_ms)
            .chain(ejection.map(|event| event.time_ms))
            .min();
        let activity = self.activity.get(&id);
        let (kind, evidence, advice, command) = match fault {
            BrokerFault::FullDisk => (
                "full-disk",
                activity.map(|activity| match activity.disk_free_bytes {
                    0 => {
                        "writes fail for lack of space; if df shows free space, a quota is reached \
                          or the inodes are used up (df -i)"
                            .to_owned()
                    }
                    free_bytes => format!(
                        "{} of {} are free, which is below storage.free_bytes_min",
                        size(free_bytes),
                        size(activity.disk_total_bytes)
                    ),
                }),
                "enlarge the disk, delete a topic or old records, or lower a retention",
                "varve topic trim-prefix --help",
            ),
            BrokerFault::FailedDisk => return Some(failed_disk(id).since(since_ms)),
            BrokerFault::HungDisk | BrokerFault::SlowDisk => (
                if fault == BrokerFault::HungDisk { "hung-disk" } else { "slow-disk" },
                activity.and_then(|activity| activity.samples.last()).map(|sample| {
                    match sample.sync_us {
                        0 => format!(
                            "no sync has finished in {}",
                            span(sample.duration_ms.cast_signed())
                        ),
                        sync_us => format!("its last syncs took {} on average", latency(sync_us)),
                    }
                }),
                "check the disk, the kernel's log, and other programs that use the disk; if such \
                 syncs are normal, set broker.ejection.enable=false",
                "varve cluster events --since -10m",
            ),
            BrokerFault::ProcessorLimit => {
                return Some(throttling.unwrap_or_else(|| processor_limit(id).since(since_ms)));
            }
            BrokerFault::SlowLink => (
                "slow-link",
                slow_link.map(|(peer, _)| format!("its pings to broker {peer} are late")),
                "check its network and its processor load",
                "varve cluster events --since -10m",
            ),
        };
        let ejected = broker.ejected_for.as_ref().map(|_| {
            "the controller has ejected it, so other brokers lead where they can".to_owned()
        });
        let finding = Finding::new(kind, format!("broker {id} has a {fault}"));
        Some(finding.since(since_ms).evidence(evidence).evidence(ejected).next(advice, command))
    }

    pub(crate) fn processor_limit(&self, broker: i32) -> Option<Finding> {
        let mut incidents = self.lasting_incidents(broker);
        let incident = incidents.find(|incident| incident.kind == IncidentKind::ProcessorLimit)?;
        Some(processor_limit(broker).since(incident.since_ms))
    }

    /// By running peer. Both ends report a slow link, so the broker with several is the sick one.
    fn slow_links(&self, broker: i32) -> impl Iterator<Item = (i32, &Incident)> {
        self.lasting_incidents(broker).filter_map(|incident| match incident.kind {
            IncidentKind::SlowLink { peer } if self.activity.contains_key(&peer) => {
                Some((peer, incident))
            }
            _ => None,
        })
    }

    fn expired_certificates(
        &self,
        is_wanted: impl Fn(i32) -> bool,
    ) -> impl Iterator<Item = Finding> {
        self.activity.iter().filter(move |(id, _)| is_wanted(**id)).flat_map(|(id, activity)| {
            activity
                .certificates
                .iter()
                .filter(|certificate| certificate.expires_ms <= activity.now_ms)
                .map(move |certificate| {
                    Finding::new(
                        "expired-certificate",
                        format!("broker {id} has the expired certificate {}", certificate.file),
                    )
                    .since(certificate.expires_ms)
                    .evidence(format!(
                        "it was valid until {} UTC, so new TLS connections fail",
                        readable(certificate.expires_ms)
                    ))
                    .next("replace the file; the broker loads it without a restart", "varve doctor")
                })
        })
    }

    /// One finding for each wanted client ID and quota.
    pub(crate) fn throttles(&self, is_wanted: impl Fn(&str, QuotaKey) -> bool) -> Vec<Finding> {
        let mut by_client: BTreeMap<_, Vec<(i32, &Incident)>> = BTreeMap::new();
        for (id, incident) in self.incidents(THROTTLE_AGE_MS_MAX) {
            if let IncidentKind::Throttled { principal, client_id, quota } = &incident.kind
                && is_wanted(client_id, *quota)
            {
                by_client
                    .entry((principal, client_id, quota.name()))
                    .or_default()
                    .push((id, incident));
            }
        }
        let finding = |((principal, client, quota), found): (_, Vec<(i32, &Incident)>)| {
            let count: u64 = found.iter().map(|(_, incident)| incident.count).sum();
            let brokers = some_of(found.iter().map(|(id, _)| id));
            Finding::new(
                "quota",
                format!("the quota {quota} throttles client {client} of {principal}"),
            )
            .since(found.iter().map(|(_, incident)| incident.since_ms).min())
            .evidence(format!(
                "it was found above the quota {}, on broker {brokers}",
                plural(count, "time")
            ))
            .next("raise the quota, or lower the client's rate", "varve security quota list")
        };
        by_client.into_iter().map(finding).collect()
    }

    /// One finding for each user and operation that was denied on a resource.
    pub(crate) fn denials_on(
        &self,
        resource: Resource<'_>,
        is_wanted: impl Fn(Operation) -> bool,
    ) -> Vec<Finding> {
        let mut by_user: BTreeMap<_, Vec<&DescribedDenial>> = BTreeMap::new();
        for denial in self.denials.iter().filter(|denial| denial.result == AuditOutcome::Denied) {
            if let Some(access) = &denial.access
                && access.resource() == resource
                && is_wanted(access.operation)
            {
                by_user
                    .entry((denial.principal.as_str(), access.operation.name()))
                    .or_default()
                    .push(denial);
            }
        }
        let finding = |((principal, operation), found): ((&str, &str), Vec<&DescribedDenial>)| {
            let first = found[0];
            let last = found[found.len() - 1];
            let count = plural(found.iter().map(|denial| denial.count).sum::<i64>(), "denial");
            let user = quote(principal.strip_prefix(USER_PREFIX).unwrap_or(principal));
            let Resource { kind, name } = resource;
            let argument = quote(&format!("{}:{name}", kind.name().to_lowercase()));
            Finding::new("denial", format!("{principal} is denied {operation} on {resource}"))
                .since(first.time_ms)
                .evidence(format!(
                    "{count}, the last one {} ago from {}: {}",
                    span((self.now_ms - last.time_ms).max(0)),
                    last.host,
                    last.reason
                ))
                .next(
                    "if the user should have this right, give it with varve security grant",
                    format!(
                        "varve security explain {user} {} {argument}",
                        operation.to_lowercase()
                    ),
                )
        };
        by_user.into_iter().map(finding).collect()
    }
}
