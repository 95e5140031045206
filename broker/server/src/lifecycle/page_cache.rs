//! How much appended data stays in the page cache (`memory.page_cache_bytes_max`).

/// The limit for each log shard. 0: no limit.
pub(super) fn bytes_per_shard(bytes_max: u64, shard_count: u32) -> u64 {
    if bytes_max == 0 {
        return 0;
    }
    (bytes_max / u64::from(shard_count.max(1))).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_get_equal_parts() {
        assert_eq!(bytes_per_shard(1 << 30, 4), 256 << 20);
        assert_eq!(bytes_per_shard(0, 1), 0, "the kernel decides");
        assert_eq!(bytes_per_shard(1, 8), 1, "not 0");
    }
}
