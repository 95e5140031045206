//! Damage to whole files and whole disks, and to the last write of a file.

use super::SimDisk;
use super::inode::{Inode, SECTOR};
use super::names::{NameChange, Node, apply_name_change};
use super::state::State;

impl SimDisk {
    /// The paths of all files.
    #[must_use]
    pub fn files(&self) -> Vec<String> {
        let state = self.state.lock();
        let files = state.names.iter().filter(|(_, node)| **node != Node::Dir);
        files.map(|(path, _)| path.clone()).collect()
    }

    /// The synced content of a file. Unreadable sectors contain zeros.
    ///
    /// # Panics
    /// If there is no such file.
    #[must_use]
    pub fn synced_bytes(&self, path: &str) -> Vec<u8> {
        self.state.lock().inode_mut(path).expect("the file exists").durable.clone()
    }

    /// The sectors of the last write to a file that was synced, in ascending order.
    ///
    /// # Panics
    /// If there is no such file.
    #[must_use]
    pub fn last_write(&self, path: &str) -> Vec<u64> {
        let mut state = self.state.lock();
        state.inode_mut(path).expect("the file exists").overwritten.keys().copied().collect()
    }

    /// Gives the sectors of [`Self::last_write`] their previous content, from sector `from` on. The
    /// write is lost if that is its first sector, and torn otherwise. See [`Self::inject_fault`]
    /// for `is_seen`.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn lose_last_write(&self, path: &str, from: u64, is_seen: bool) {
        let mut state = self.state.lock();
        let inode = state.inode_mut(path).expect("the file exists");
        for (sector, previous) in inode.overwritten.split_off(&from) {
            inode.overwrite(sector, &previous, is_seen);
        }
    }

    /// Overwrites a sector of a file with a sector of another file. See [`Self::inject_fault`] for
    /// `is_seen`.
    ///
    /// # Panics
    /// If one of the files does not exist.
    pub fn misdirect_write(&self, from: (&str, u64), to: (&str, u64), is_seen: bool) {
        let mut state = self.state.lock();
        let content = state.inode_mut(from.0).expect("the file exists").durable_sector(from.1);
        state.inode_mut(to.0).expect("the file exists").overwrite(to.1, &content, is_seen);
    }

    /// Cuts a file off after `len` bytes, durably and in the page cache.
    ///
    /// # Panics
    /// If there is no such file.
    pub fn shorten(&self, path: &str, len: usize) {
        let mut state = self.state.lock();
        let inode = state.inode_mut(path).expect("the file exists");
        inode.live.truncate(len);
        inode.durable.truncate(len);
        inode.lengths.iter_mut().for_each(|known| *known = len.min(*known));
        let sectors = len.div_ceil(SECTOR) as u64;
        inode.unsynced.split_off(&sectors);
        inode.overwritten.split_off(&sectors);
        inode.unreadable.split_off(&sectors);
    }

    /// Removes a file or a directory durably. A process that has the file open can still use it.
    pub fn lose_file(&self, path: &str) {
        let mut state = self.state.lock();
        let removal = NameChange::Remove { path: path.into() };
        apply_name_change(&mut state.names, &removal);
        apply_name_change(&mut state.durable_names, &removal);
        let prefix = format!("{path}/");
        state.pending_names.retain(|change| change.path() != path && !change.is_below(&prefix));
    }

    /// Removes all files from the page cache, except for unsynced data.
    pub fn evict_all(&self) {
        for inode in self.state.lock().inodes.values_mut() {
            inode.uncache(0, inode.live.len());
        }
    }

    /// A backup of all files as a process reads them at this moment. All of it is synced.
    #[must_use]
    pub fn copy(&self) -> Self {
        let state = self.state.lock();
        let copy = |node: &Node| {
            let Node::File(id) = node else { return None };
            let live = state.inodes[id].live.clone();
            Some((*id, Inode { durable: live.clone(), live, ..Inode::default() }))
        };
        Self::from_state(State {
            inodes: state.names.values().filter_map(copy).collect(),
            names: state.names.clone(),
            durable_names: state.names.clone(),
            next_inode: state.next_inode,
            random: state.random,
            ..State::default()
        })
    }

    /// This disk with the files of `backup` in place of its own. No process may use the disk.
    #[must_use]
    pub fn restored_from(&self, backup: &Self) -> Self {
        let restored = backup.copy();
        let own = self.state.lock();
        let mut state = restored.state.lock();
        // Random numbers must not repeat after the restore.
        state.random = own.random;
        state.faults = own.faults.after_crash();
        let used = state.used();
        state.faults.capacity = state.faults.capacity.map(|capacity| capacity.max(used));
        drop(state);
        restored
    }
}
