//! AlterReplicaLogDirs (API key 34). Moves replicas between the directories of a broker (KIP-113).

use crate::codec::message;

message! {
    /// Moves replicas between the directories of a broker.
    pub struct AlterReplicaLogDirsRequest, versions 1..=2, flexible 2 {
        dirs: Vec<AlterReplicaLogDir> = Vec::new(), 0..;
    }

    /// Part of [`AlterReplicaLogDirsRequest`].
    pub struct AlterReplicaLogDir, versions 1..=2, flexible 2 {
        path: String = String::new(), 0..;
        topics: Vec<AlterReplicaLogDirTopic> = Vec::new(), 0..;
    }

    /// Part of [`AlterReplicaLogDirsRequest`].
    pub struct AlterReplicaLogDirTopic, versions 1..=2, flexible 2 {
        name: String = String::new(), 0..;
        partitions: Vec<i32> = Vec::new(), 0..;
    }

    /// The response to [`AlterReplicaLogDirsRequest`].
    pub struct AlterReplicaLogDirsResponse, versions 1..=2, flexible 2 {
        throttle_time_ms: i32 = 0, 0..;
        results: Vec<AlterReplicaLogDirTopicResult> = Vec::new(), 0..;
    }

    /// Part of [`AlterReplicaLogDirsResponse`].
    pub struct AlterReplicaLogDirTopicResult, versions 1..=2, flexible 2 {
        topic_name: String = String::new(), 0..;
        partitions: Vec<AlterReplicaLogDirPartitionResult> = Vec::new(), 0..;
    }

    /// Part of [`AlterReplicaLogDirsResponse`].
    pub struct AlterReplicaLogDirPartitionResult, versions 1..=2, flexible 2 {
        partition_index: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
    }
}

impl AlterReplicaLogDirsRequest {
    /// The response with this error for each partition.
    #[must_use]
    pub fn failed(&self, error_code: i16) -> AlterReplicaLogDirsResponse {
        let topics = self.dirs.iter().flat_map(|dir| &dir.topics).map(|topic| {
            let result = |index: &i32| AlterReplicaLogDirPartitionResult { partition_index: *index, error_code };
            AlterReplicaLogDirTopicResult { topic_name: topic.name.clone(), partitions: topic.partitions.iter().map(result).collect() }
        });
        AlterReplicaLogDirsResponse { results: topics.collect(), ..Default::default() }
    }
}
