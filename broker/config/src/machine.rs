//! What the defaults of a configuration depend on.

use std::net::IpAddr;
use std::path::Path;

use crate::schema::{BrokerConfig, StorageConfig};
use crate::value::ByteSize;

/// By default, half of the processors run log shards, but at most this many.
const DEFAULT_SHARDS_MAX: usize = 32;
/// By default, all journals together take at most this fraction of the volume.
const JOURNALS_DIVISOR: u64 = 8;
/// By default, at most this fraction of the volume stays free.
const FREE_DIVISOR: u64 = 16;

/// The machine that a broker runs on. With the default, all keys keep their plain defaults.
#[derive(Clone, Debug)]
pub struct Machine {
    /// The default of `memory.bytes_max`.
    pub memory_bytes: Option<u64>,
    pub processors: usize,
    pub host_name: String,
    /// Looks up the address of a host name.
    pub resolve: fn(&str) -> Option<IpAddr>,
    /// The size of the volume that has a directory, or that would have it.
    pub volume_bytes: fn(&Path) -> Option<u64>,
}

impl Default for Machine {
    fn default() -> Self {
        Self {
            memory_bytes: None,
            processors: 1,
            host_name: "localhost".to_owned(),
            resolve: |_| None,
            volume_bytes: |_| None,
        }
    }
}

impl BrokerConfig {
    /// The number of log shards on a machine with this many processors.
    #[must_use]
    pub fn shard_count(&self, processors: usize) -> u32 {
        match self.shards {
            0 => (processors / 2).clamp(1, DEFAULT_SHARDS_MAX) as u32,
            configured => u32::from(configured),
        }
    }

    /// Computes the sizes that are not set.
    pub(crate) fn fit_to(&mut self, machine: &Machine, is_set: impl Fn(&str) -> bool) {
        if self.memory.bytes_max.0 == 0 {
            self.memory.bytes_max = ByteSize(machine.memory_bytes.unwrap_or(0));
        }
        self.divide_memory(&is_set);
        let Some(volume_bytes) = (machine.volume_bytes)(&self.data_dir) else { return };
        let defaults = StorageConfig::default();
        // A power of two, so that a file system whose size varies keeps its journals.
        let fraction = |divisor: u64| ByteSize(1 << (volume_bytes / divisor).max(1 << 20).ilog2());
        if !is_set("storage.journal_bytes") {
            let shard_count = u64::from(self.shard_count(machine.processors));
            let needed = ByteSize(self.storage.journal_append_bytes_max.0.saturating_mul(4));
            self.storage.journal_bytes =
                fraction(JOURNALS_DIVISOR * shard_count).max(needed).min(defaults.journal_bytes);
        }
        if !is_set("storage.free_bytes_min") {
            self.storage.free_bytes_min = fraction(FREE_DIVISOR).min(defaults.free_bytes_min);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Sources;

    #[test]
    fn journals_and_free_space_fit_a_small_volume() {
        let sizes = |processors, text: &str| {
            let volume_bytes = |path: &Path| Some(path.to_str()?.parse::<u64>().ok()? << 20);
            let machine = Machine { processors, volume_bytes, ..Machine::default() };
            let sources = Sources::builder().machine(machine).text("varve.toml", text);
            let storage = sources.build().load().unwrap().config.storage;
            format!("{} {}", storage.journal_bytes, storage.free_bytes_min)
        };
        assert_eq!(sizes(2, "data_dir = '128'"), "16MiB 8MiB");
        assert_eq!(sizes(12, "data_dir = '128'"), "2MiB 8MiB");
        assert_eq!(sizes(192, "data_dir = '128'"), "1MiB 8MiB");
        assert_eq!(sizes(16, "data_dir = '5000'"), "64MiB 64MiB");
        assert_eq!(sizes(2, "data_dir = 'unknown'"), "64MiB 64MiB");
        let set = "storage = { journal_bytes = '50MiB', free_bytes_min = '30MiB' }";
        assert_eq!(sizes(2, &format!("data_dir = '128'\n{set}")), "50MiB 30MiB");
    }
}
