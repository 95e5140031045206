//! Joins the cluster: registers this broker, and waits until its metadata contains the
//! registration.

use std::time::Duration;

use varve_controller::BrokerRegistration;
use varve_metadata::events::list;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::vocabulary::{BrokerEpoch, BrokerId};
use varve_runtime::clock;

use super::member::Membership;
use super::registration::{REQUEST_TIMEOUT, ask_registration, registration_request};
use crate::start_error::JoinError;

/// The backoff before another attempt to register.
const REGISTER_BACKOFF: Duration = Duration::from_millis(50);
/// The start fails if other brokers reject this one in so many attempts in a row, and none is
/// connected. Attempts are counted and not timed, because this process may be paused.
const REJECTED_ATTEMPTS_MAX: u32 = 60;
/// The start fails if the controller reports a duplicate so many times in a row. A new controller
/// cannot distinguish a running process from a dead one before it has missed its heartbeats.
const DUPLICATE_ATTEMPTS_MAX: u32 = 200;
/// How long the only voter waits for a response from the other brokers in `cluster.voters`.
const FIRST_RESPONSE_WAIT_MS: i64 = 3_000;

/// How often the log reports what the start waits for.
const WAITING_LOG_INTERVAL_MS: i64 = 5_000;

impl Membership {
    /// Registers this broker, and returns once its own metadata contains the registration. A broker
    /// that does not vote receives the metadata only after that; any voter can tell whether the
    /// registration is possible.
    pub(crate) async fn register(
        &self,
        registration: &BrokerRegistration,
    ) -> Result<(), JoinError> {
        let began_at = clock::monotonic();
        let mut logged_ms = 0;
        let mut duplicates = 0;
        let mut rejections = 0;
        loop {
            let waited_ms = clock::monotonic() - began_at;
            if waited_ms > logged_ms + WAITING_LOG_INTERVAL_MS {
                logged_ms = waited_ms;
                self.log_missing_brokers();
            }
            let rejection = self.peers.rejections().into_iter().next();
            let rejection = rejection.filter(|_| self.peers.connected_count() == 0);
            rejections = if rejection.is_some() { rejections + 1 } else { 0 };
            if let Some(rejection) = rejection.filter(|_| rejections > REJECTED_ATTEMPTS_MAX) {
                return Err(JoinError::Rejected(rejection.to_string()));
            }
            // A single voter can register alone. It first waits for the voters in its
            // configuration, because they may belong to another cluster.
            let may_be_foreign = self.expects_voters
                && self.metadata.quorum_status().membership.voters.len() == 1
                && self.peers.connected_count() == 0
                && (rejections > 0 || waited_ms < FIRST_RESPONSE_WAIT_MS);
            let Some(cluster_id) = self.cluster_id().filter(|_| !may_be_foreign) else {
                tokio::time::sleep(REGISTER_BACKOFF).await;
                continue;
            };
            let request = registration_request(registration, &cluster_id);
            let response = ask_registration(&self.metadata, &self.peers, &request).await;
            let code = response.as_ref().map(|response| ErrorCode::from_code(response.error_code));
            let is_duplicate = code == Some(ErrorCode::DuplicateBrokerRegistration);
            duplicates = if is_duplicate { duplicates + 1 } else { 0 };
            match (code, response) {
                (_, Some(response)) if is_duplicate && duplicates < DUPLICATE_ATTEMPTS_MAX => {
                    let backoff_ms = u64::try_from(response.throttle_time_ms).unwrap_or(0);
                    tokio::time::sleep(REGISTER_BACKOFF.max(Duration::from_millis(backoff_ms)))
                        .await;
                }
                (Some(ErrorCode::None), Some(response)) => {
                    let registered = self.wait_until_registered(response.broker_epoch);
                    let _ = tokio::time::timeout(REQUEST_TIMEOUT, registered).await;
                    if self.peers.epoch() >= response.broker_epoch {
                        return Ok(());
                    }
                    // The metadata is late, a delayed registration of an earlier process replaced
                    // this one, or a broker with old metadata has responded.
                    tokio::time::sleep(REGISTER_BACKOFF).await;
                }
                (
                    Some(
                        ErrorCode::DuplicateBrokerRegistration
                        | ErrorCode::InconsistentClusterId
                        | ErrorCode::LogDirNotFound
                        | ErrorCode::UnsupportedVersion,
                    ),
                    Some(response),
                ) => {
                    let words = response.error_message.unwrap_or_default();
                    return Err(JoinError::Rejected(words));
                }
                _ => tokio::time::sleep(REGISTER_BACKOFF).await,
            }
        }
    }

    /// Logs what a start waits for, and which brokers are not connected.
    fn log_missing_brokers(&self) {
        let failures = self.peers.lookup_failures();
        if let Some((_, error)) = failures.first() {
            let missing: Vec<_> = failures.iter().map(|(broker, _)| *broker).collect();
            tracing::warn!(
                missing = list(&missing), %error,
                "waiting for DNS: this broker cannot look up the names of other brokers. Check the \
                 name servers and the names in cluster.voters. In a container, a name may exist \
                 only while its broker runs"
            );
            // The advice below could destroy a cluster that only lacks DNS.
            if self.peers.connected_count() == 0 {
                return;
            }
        }
        let status = self.metadata.quorum_status();
        let own = self.metadata.broker_id();
        let connected = self.peers.connected();
        let is_missing = |id: &&BrokerId| **id != own && !connected.contains(id);
        let missing_of = |voters: &[BrokerId]| -> Vec<BrokerId> {
            voters.iter().filter(is_missing).copied().collect()
        };
        let term = status.role.term;
        let last = status.last;
        if status.membership.voters == [own] && status.is_catching_up {
            tracing::warn!(
                connected = list(&connected),
                last_index = last,
                "waiting for the other brokers: this broker's metadata log names it as the only \
                 voter, but may be old. Start all brokers of cluster.voters. If voters were added \
                 since, follow the advice in their logs. Otherwise stop all brokers, and copy the \
                 directory 'metadata' from one that was running when this broker failed, or from \
                 a backup if there is none. Then run 'varve storage mark-restored'"
            );
            return;
        }
        if self.cluster_id().is_none() && last == 0 {
            match &missing_of(&status.first_voters)[..] {
                [] => tracing::warn!(
                    "waiting for a cluster to form: this broker's data directory is new, and it \
                     reaches all voters. If this lasts, check that they reach each other, and read \
                     their logs. If the brokers have records but have lost their metadata, stop \
                     them, and see 'varve recover --help'"
                ),
                missing => tracing::warn!(
                    missing = list(missing),
                    "waiting for the other voters: this broker's data directory is new, and no \
                     broker of an existing cluster is connected. A new cluster forms once all of \
                     cluster.voters are connected with new data directories. Start the missing voters"
                ),
            }
            return;
        }
        let absent = missing_of(&status.membership.voters);
        let voters = list(&status.membership.voters);
        let missing = list(&absent);
        let leader = list(status.role.leader.as_slice());
        if status.doubt.is_some() && absent.is_empty() && status.role.leader.is_none() {
            tracing::warn!(
                voters,
                term,
                last_index = last,
                "waiting for an operator: this broker's metadata log is new, damaged or restored, and \
                 it reaches all voters, but they have no leader. If this lasts although they reach \
                 each other, a majority has lost its log, and committed metadata may be lost. If \
                 their disks are gone, or all logs are damaged, see 'varve recover --help'. Otherwise \
                 continue with the most complete log: stop those voters, restore backups if you have \
                 any, and run 'varve storage mark-restored' on each"
            );
            return;
        }
        if status.doubt.is_some() && !absent.is_empty() {
            tracing::warn!(
                voters,
                missing,
                leader,
                term,
                last_index = last,
                "waiting for the other voters: this broker's metadata log is new, damaged or \
                 restored, so it does not vote before all other voters have reported their logs. \
                 Start the missing voters. If their disks are gone, see 'varve recover --help'"
            );
            return;
        }
        if absent.is_empty() {
            tracing::warn!(
                voters,
                leader,
                term,
                "waiting to register with the controller: this broker reaches all voters. If this \
                 lasts, they do not reach it or each other. Check that DNS returns the present \
                 address of its advertised name, and check the firewall"
            );
            return;
        }
        let tried = |id: &BrokerId| format!("{id}@{}", self.peers.addresses(*id).join("|"));
        let addresses = absent.iter().map(tried).collect::<Vec<_>>().join(",");
        tracing::warn!(
            voters,
            connected = list(&connected),
            missing,
            addresses,
            leader,
            term,
            last_index = last,
            "waiting to register with the controller: a majority of the voters must be running \
             and connected to each other. Start the missing voters; if they have other addresses \
             than those tried, correct cluster.voters. If they are gone for good, see 'varve recover \
             --help'"
        );
    }

    /// Returns once this broker's metadata contains a registration with this epoch or a later one.
    async fn wait_until_registered(&self, epoch: Option<BrokerEpoch>) {
        let published_epoch = || {
            let image = self.metadata.load();
            image.broker(self.metadata.broker_id()).map(|broker| broker.epoch)
        };
        loop {
            // Read first, so that an entry that is applied after the check is waited for.
            let seen = self.metadata.applied_index();
            if published_epoch() >= epoch {
                return;
            }
            self.metadata.wait_applied_change(seen).await;
        }
    }
}
