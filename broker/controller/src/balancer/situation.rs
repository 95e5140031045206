//! What the balancer knows about the cluster, and what that means for each broker.

use varve_metadata::topic_config::{ConfigLayers, REPLACEMENT_DELAY, StaticConfig};
use varve_metadata::{BrokerFault, BrokerImage, BrokerIntent, FencedSince, MetadataImage};
use varve_protocol::vocabulary::{BrokerId, MonotonicMs};

use crate::loads::Loads;

/// The input of all plans.
#[derive(Clone, Copy, Debug)]
pub struct Situation<'a> {
    pub image: &'a MetadataImage,
    pub fixed: &'a StaticConfig,
    pub loads: &'a Loads,
    pub fenced_since: &'a FencedSince,
    pub voters: &'a [BrokerId],
    /// When an operator has last changed the voters through this controller.
    pub voters_edited_at: Option<MonotonicMs>,
    pub controller: BrokerId,
    pub now: MonotonicMs,
}

/// Whether a broker keeps its replicas, and can take more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Availability {
    Ready,
    /// It is ejected for a full disk. Its replicas can move away.
    Full,
    /// It is down, sick or in maintenance, or may stop. It is expected back, so nothing is balanced.
    Away,
    /// It is drained or decommissioned.
    Drained,
    /// It has been down for too long.
    Gone,
}

impl Availability {
    /// Whether all its replicas must move.
    pub(super) fn is_leaving(self) -> bool {
        matches!(self, Self::Drained | Self::Gone)
    }
}

impl<'a> Situation<'a> {
    pub(super) fn settings(&self) -> ConfigLayers<'a> {
        self.image.config_layers(None, self.fixed)
    }

    pub(super) fn availability(&self, broker: &BrokerImage) -> Availability {
        let delay_ms = self.settings().broker_integer(REPLACEMENT_DELAY);
        let fenced_ms = self.fenced_since.fenced_ms(broker.id, self.now);
        if !broker.is_ready() && delay_ms >= 0 && fenced_ms >= Some(delay_ms) {
            Availability::Gone
        } else if broker.intent != BrokerIntent::Serve {
            Availability::Drained
        } else if broker.is_ready() && broker.stop_permit.is_none() {
            Availability::Ready
        } else if broker.is_active() && broker.ejected_for == Some(BrokerFault::FullDisk) {
            Availability::Full
        } else {
            Availability::Away
        }
    }

    /// A broker that is expected back.
    pub(super) fn absent_broker(&self) -> Option<&'a BrokerImage> {
        let mut brokers = self.image.brokers().map(|broker| &**broker);
        brokers.find(|broker| self.availability(broker) == Availability::Away)
    }
}
