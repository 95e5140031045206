//! What the operator does, and what must hold meanwhile.

use varve_protocol::messages::update_features::{FeatureUpdate, UpdateFeaturesRequest};
use varve_protocol::release::ClusterVersion;
use varve_storage::directory_version;
use varve_test::coverage::Branch;
use varve_test::invariants::{CheckResult, violated};
use varve_test::simulation::Exit;

use super::Upgrades;
use crate::machine::OLD_RELEASE;
use crate::world::{World, index_of};

const NEXT: ClusterVersion = ClusterVersion::NEWEST;

impl World {
    /// Chooses the release of a broker that starts.
    pub(crate) fn prepare_release(&mut self, index: usize) {
        // All brokers of a new cluster have the same release.
        let may_change = !self.is_healed && !self.clients.tps().is_empty();
        let wants_next = if self.upgrades.rejected.contains(&index) {
            true
        } else if self.profile.upgrades && may_change {
            // A directory that has missed the end of the upgrade does not stop the old release.
            let stored = directory_version(&self.machines[index].disk).ok().flatten();
            let has_missed = stored < Some(self.invariants.newest.image.cluster_version());
            !has_missed && !self.random.one_in(5)
        } else {
            return;
        };
        let newest = &mut self.machines[index].setup.release.newest_version;
        if wants_next {
            self.upgrades.upgraded.push(index);
        } else if *newest == NEXT {
            self.coverage.hit(Branch::RolledBack);
        }
        *newest = if wants_next { NEXT } else { OLD_RELEASE };
    }

    /// Restarts a broker, so that it may get another release, or tries to finalize the upgrade.
    pub(crate) fn continue_upgrade(&mut self) {
        let is_final = self.invariants.newest.image.cluster_version() == NEXT;
        let index = self.random.index(self.machines.len());
        let is_old = self.machines[index].setup.release.newest_version < NEXT;
        if !self.is_healed && (is_old || self.random.one_in(if is_final { 4 } else { 16 })) {
            self.kill(index);
        } else if !is_final {
            self.upgrades.has_finalized = true;
            let feature = ClusterVersion::FEATURE.to_owned();
            let update = FeatureUpdate { feature, max_version_level: NEXT.0, ..<_>::default() };
            let request = UpdateFeaturesRequest { feature_updates: vec![update], ..<_>::default() };
            let route = self.any_broker();
            self.submit(route, &request, |it| (it.error_code == 0).then_some(Branch::Finalized));
            // The controller does not notice this before the request arrives.
            let mut releases = self.machines.iter().map(|it| it.setup.release.newest_version);
            let may_succeed = releases.all(|newest| newest == NEXT);
            let is_running = self.machines[index].broker.is_some();
            if may_succeed && is_running && !self.is_healed && self.random.one_in(2) {
                self.lose_power(index);
            }
        }
    }

    /// Whether an old release has exited, and had a reason to. Otherwise it must be able to run.
    pub(crate) fn is_exit_after_upgrade(&mut self, index: usize, exit: &Exit) -> bool {
        let is_for_version = match exit {
            Exit::NotStarted(error) => error.to_string().contains("cluster version"),
            _ => matches!(exit, Exit::Failed),
        };
        let Upgrades { has_finalized, upgraded, rejected } = &mut self.upgrades;
        let mut registered = self.invariants.newest.image.brokers();
        let may_be_final =
            *has_finalized && registered.all(|it| upgraded.contains(&index_of(it.id)));
        let is_old = self.machines[index].setup.release.newest_version < NEXT;
        if is_for_version && is_old && may_be_final {
            self.coverage.hit(Branch::OldReleaseRejected);
            rejected.push(index);
        }
        is_for_version && is_old && may_be_final
    }

    pub(crate) fn check_versions(&self, index: usize) -> CheckResult {
        let machine = &self.machines[index];
        let Some(broker) = machine.broker.as_ref().filter(|_| self.profile.upgrades) else {
            return Ok(());
        };
        let image = broker.metadata().image;
        let (id, version) = (machine.id, image.cluster_version());
        if version < NEXT {
            return Ok(());
        }
        let mut registered = image.brokers().map(|broker| broker.newest_version);
        if machine.setup.release.newest_version < version
            || registered.any(|newest| newest < version)
        {
            return violated(
                "all brokers support the cluster version",
                format!("on {id}: {image:?}"),
            );
        }
        match directory_version(&machine.disk) {
            Ok(Some(stored)) if stored < version && !machine.was_damaged => violated(
                "a data directory has the version of its content",
                format!("{id}: {stored}"),
            ),
            _ => Ok(()),
        }
    }
}
