//! Divides the process's file descriptors between client connections, segment files and responses.
//! The log can then always open its segments. A client connection above its share is rejected.

/// Descriptors for everything else: journals, the metadata log, connections to other brokers and
/// the runtime.
const OTHERS_MIN: u64 = 64;
const OTHERS_MAX: u64 = 512;
/// The maximum number of segment files that one shard keeps open.
const SHARD_FILES_MAX: u64 = 4_000;
/// With fewer open files, a shard would open and close segments all the time.
const SHARD_FILES_MIN: u64 = 8;

/// Connections of clients that have not logged in. Each can hold a TLS handshake and a small frame.
const LOGINS_MAX: u64 = 2_048;

/// How the file descriptors are divided.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DescriptorPlan {
    /// The descriptors of the process.
    pub open_files_max: u64,
    /// The maximum number of client connections.
    pub connections_max: usize,
    /// The maximum number of further client connections that have not logged in.
    pub logins_max: usize,
    /// The same for the internal listener, and the maximum number of HTTP connections.
    pub side_port_max: usize,
    /// The maximum number of open segment files per shard.
    pub shard_files_max: usize,
    /// The maximum number of files per shard that responses keep open in addition.
    pub response_files_max: usize,
}

impl DescriptorPlan {
    /// Divides `allowed` descriptors, and warns if they are too few.
    pub fn make(allowed: u64, connections_max: u32, shards: u32) -> Self {
        let plan = Self::divide(allowed, connections_max, shards);
        let wanted = usize::try_from(connections_max).unwrap_or(usize::MAX);
        if plan.connections_max < wanted {
            tracing::warn!(
                open_files_max = allowed,
                connections_max = wanted,
                accepted_max = plan.connections_max,
                "open file limit too low for limits.connections_max, accepting fewer connections; \
                 raise the limit (ulimit -n, LimitNOFILE=)"
            );
        }
        plan
    }

    /// Allows at most `total` connections without a login on all ports together. Clients get at
    /// least three quarters of them, unless they have their maximum.
    #[must_use]
    pub fn with_logins_max(self, total: usize) -> Self {
        let logins_max = self.logins_max.min(total / 4 * 3);
        let side_port_max = self.side_port_max.min((total - logins_max) / 2);
        Self { logins_max, side_port_max, ..self }
    }

    /// Divides `allowed` descriptors: one part for the rest of the process, at most a quarter for
    /// segments, half as many for responses, and the remainder for connections. A quarter of
    /// those are for logins, and a sixteenth each for the internal and the HTTP port.
    fn divide(allowed: u64, connections_max: u32, shards: u32) -> Self {
        let shards = u64::from(shards.max(1));
        let others = (allowed / 8).clamp(OTHERS_MIN, OTHERS_MAX);
        let rest = allowed.saturating_sub(others);
        let files = (rest / 4 / shards).clamp(SHARD_FILES_MIN, SHARD_FILES_MAX);
        let response_files = files / 2;
        let for_files = (files + response_files) * shards;
        let sockets = rest.saturating_sub(for_files);
        let logins = (sockets / 4).clamp(4, LOGINS_MAX);
        let side_port = (sockets / 16).clamp(8, LOGINS_MAX / 2);
        let connections =
            sockets.saturating_sub(logins + 2 * side_port).clamp(1, connections_max.into());
        let count = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        Self {
            open_files_max: allowed,
            connections_max: count(connections),
            logins_max: count(logins),
            side_port_max: count(side_port),
            shard_files_max: count(files),
            response_files_max: count(response_files),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn little_memory_allows_fewer_logins() {
        let plan = DescriptorPlan::divide(1 << 20, 10_000, 1);
        assert_eq!(plan.with_logins_max(4_096), plan);
        let small = plan.with_logins_max(272);
        assert_eq!([small.logins_max, small.side_port_max], [204, 34]);
    }

    #[track_caller]
    fn check(allowed: u64, shards: u32, connections_max: usize, shard_files_max: usize) {
        let plan = DescriptorPlan::divide(allowed, 10_000, shards);
        let response_files_max = shard_files_max / 2;
        assert_eq!(
            plan,
            DescriptorPlan { connections_max, shard_files_max, response_files_max, ..plan }
        );
        let sockets = plan.connections_max + plan.logins_max + 2 * plan.side_port_max;
        let files = (shard_files_max + response_files_max) * shards as usize;
        assert!(((sockets + files) as u64) < allowed);
    }

    #[test]
    fn client_connections_leave_descriptors_for_logs() {
        check(1 << 20, 2, 10_000, 4_000);
        check(20_000, 2, 8_610, 2_436);
        check(20_000, 8, 8_614, 609);
        check(1_024, 2, 350, 112);
        check(256, 2, 74, 24);
        check(64, 2, 1, 8);
        check(u64::MAX, 1, 10_000, 4_000);
    }
}
