//! How much appended data stays in the page cache (`memory.page_cache_bytes_max`).

/// The limit for each log shard. 0: no limit. The page cache counts towards the memory limit of a
/// container, so it gets at most a quarter of it.
pub(super) fn bytes_per_shard(bytes_max: u64, memory_limit: Option<u64>, shard_count: u32) -> u64 {
    if bytes_max == 0 {
        return 0;
    }
    let bytes_max = memory_limit.map_or(bytes_max, |limit| bytes_max.min(limit / 4));
    (bytes_max / u64::from(shard_count.max(1))).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_share_at_most_a_quarter_of_the_memory_limit() {
        assert_eq!(bytes_per_shard(1 << 30, None, 4), 256 << 20);
        assert_eq!(bytes_per_shard(1 << 30, Some(512 << 20), 2), 64 << 20);
        assert_eq!(bytes_per_shard(1 << 20, Some(512 << 20), 1), 1 << 20);
        assert_eq!(bytes_per_shard(0, Some(512 << 20), 1), 0, "the kernel decides");
        assert_eq!(bytes_per_shard(1, None, 8), 1, "not 0");
    }
}
