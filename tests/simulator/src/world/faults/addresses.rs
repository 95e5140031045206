//! The addresses at which brokers listen for each other. After a restart, a broker may have another
//! address, even one that another broker had before. Operators keep `cluster.voters` current: a
//! broker starts with the present addresses of the voters.

use varve_config::Voter;
use varve_test::coverage::Branch;
use varve_test::machine::INTERNAL_PORT;

use crate::world::{Event, FaultStep, World};

/// The number of addresses for each broker.
const ADDRESSES_EACH: usize = 2;

impl World {
    /// Gives every machine its own address.
    pub(crate) fn begin_addresses(&mut self) {
        let addresses = self.all_addresses();
        for (index, address) in addresses.into_iter().take(self.machines.len()).enumerate() {
            self.set_address(index, address);
        }
    }

    /// Prepares the start of a broker. It gets another address if its own is taken, or sometimes if
    /// it `may_change`. It also gets the current `cluster.voters`.
    pub(crate) fn prepare_address(&mut self, index: usize, may_change: bool) {
        let is_taken = self.simulation.resolve(&self.machines[index].address) != Some(index);
        if is_taken || (may_change && self.profile.changes_addresses && self.random.one_in(2)) {
            let mut free = self.all_addresses();
            free.retain(|address| {
                let owner = self.simulation.resolve(address);
                owner.is_none_or(|owner| !self.simulation.is_running(owner))
            });
            let address = free.swap_remove(self.random.index(free.len()));
            if self.machines[index].address != address {
                self.coverage.hit(Branch::AddressChanged);
            }
            self.set_address(index, address);
        }
        if may_change && self.profile.disturbs_lookups && self.random.one_in(2) {
            let stale_until_us = self.now_us + self.random.below(3_000_000);
            self.simulation.renumber(&self.machines[index].address, stale_until_us);
            self.damages.on_disconnected(stale_until_us);
        }
        self.machines[index].config.cluster.voters = self.current_voters();
    }

    /// Makes lookups slow or silent for a while.
    pub(crate) fn disturb_lookups(&mut self) {
        if self.is_healed {
            return;
        }
        let delay_us = [50_000, 300_000, 1_200_000, u64::MAX][self.random.index(4)];
        let lasting_us = self.random.skewed(3_000_000);
        self.trace.line(self.now_us, format_args!("FAULT lookups take {delay_us} us"));
        self.simulation
            .delay_lookups(delay_us, (self.now_us + lasting_us).min(self.profile.faults_us));
        self.after(2 * lasting_us, Event::FaultStep(FaultStep::DisturbLookups));
    }

    /// Changes the addresses of all brokers while none is running. Each gets the address of the
    /// next one, or an unused one.
    pub(crate) fn change_all_addresses(&mut self) {
        self.coverage.hit(Branch::AllAddressesChanged);
        let mut addresses: Vec<_> =
            self.machines.iter().map(|machine| machine.address.clone()).collect();
        if self.random.one_in(2) {
            addresses.rotate_left(1);
        } else {
            let used = std::mem::replace(&mut addresses, self.all_addresses());
            addresses.retain(|address| !used.contains(address));
        }
        for (index, address) in (0..self.machines.len()).zip(addresses) {
            self.set_address(index, address);
        }
    }

    /// Restarts brokers that no other broker can reach. A broker that has not registered at its
    /// present address, and that started before the voters got theirs, may know no valid address,
    /// and no broker knows its own. Its operator must correct `cluster.voters`.
    pub(crate) fn restart_unreachable(&mut self) {
        let current = self.current_voters();
        for index in 0..self.machines.len() {
            let machine = &self.machines[index];
            let is_new = machine
                .broker
                .as_ref()
                .is_some_and(|broker| broker.is_fenced(machine.id).is_none());
            if is_new && machine.config.cluster.voters != current {
                self.kill(index);
            }
        }
    }

    fn set_address(&mut self, index: usize, address: String) {
        let machine = &mut self.machines[index];
        if self.simulation.resolve(&machine.address) == Some(index) {
            self.simulation.set_host(&machine.address, None);
        }
        if self.simulation.resolve(&address).is_some() {
            self.coverage.hit(Branch::AddressReused);
        }
        self.simulation.set_host(&address, Some(index));
        self.trace.line(self.now_us, format_args!("{} has the address {address}", machine.id));
        machine.address = address;
    }

    fn all_addresses(&self) -> Vec<String> {
        let count = self.machines.len() * ADDRESSES_EACH;
        (1..=count).map(|number| format!("host-{number}")).collect()
    }

    fn current_voters(&self) -> Vec<Voter> {
        let machines = self.machines.iter().filter(|one| self.voters.contains(&one.id));
        machines
            .map(|one| Voter { id: one.id.0, address: format!("{}:{INTERNAL_PORT}", one.address) })
            .collect()
    }
}
