//! Intentional differences between the responses of varve and Apache Kafka.

#[derive(Debug)]
pub(super) struct Difference {
    /// The name of the script.
    pub(super) script: &'static str,
    /// The name of the request in the script.
    pub(super) step: &'static str,
    /// The texts in the response of Kafka that differ, each with the text in the response of varve.
    values: &'static [(&'static str, &'static str)],
    pub(super) reason: &'static str,
}

impl Difference {
    /// Whether the responses differ only in these values. `kafka` and `varve` are the parts of the
    /// responses that the other broker did not send.
    pub(super) fn explains(&self, kafka: &[String], varve: &[String]) -> bool {
        let replace = |part: &String| {
            let values = self.values.iter().filter(|(theirs, _)| !theirs.is_empty());
            values.fold(part.clone(), |part, (theirs, ours)| part.replace(*theirs, ours))
        };
        let mut expected: Vec<String> = kafka.iter().map(replace).collect();
        expected.retain(|part| !part.is_empty());
        expected.sort();
        let mut found = varve.to_vec();
        // An empty text of Kafka stands for a struct that only varve has sent.
        found.retain(|part| !self.values.contains(&("", part)));
        found.sort();
        expected == found
    }
}

const fn differs(
    script: &'static str,
    step: &'static str,
    values: &'static [(&'static str, &'static str)],
    reason: &'static str,
) -> Difference {
    Difference { script, step, values, reason }
}

const ONLY_BROKERS: &str =
    "only brokers use the later versions, and those of varve have a listener of their own";
const VERIFIED: &str = "varve verifies the transactional id of each commit; Kafka remembers only \
     the producer id";
const LAST_STABLE: &str = "the last stable offset is never before the start of the log";
const REPEATED_STATE: &str = "TransactionState { error_code: None, transactional_id: \"0\", \
    transaction_state: \"Empty\", transaction_timeout_ms: 60000, transaction_start_time_ms: -1, \
    producer_id: producer 0, producer_epoch: 1, topics: [] }";
const WHOLE: &str = "both deny the whole request; Kafka also repeats its items";
pub(super) static ALL: &[Difference] = &[
    differs("announced-versions", "AddPartitionsToTxn", &[("0 to 5", "0 to 3")], ONLY_BROKERS),
    differs("announced-versions", "WriteTxnMarkers", &[("1 to 2", "1 to 1")], ONLY_BROKERS),
    differs(
        "add-partitions-to-txn",
        "topic twice in a request",
        &[("AddPartitionsToTxnTopicResult { name: \"topic-0\" }", "")],
        "the response contains each topic once",
    ),
    differs(
        "txn-offset-commit",
        "unknown transactional id in a transaction",
        &[("error_code: None", "error_code: InvalidProducerIdMapping")],
        VERIFIED,
    ),
    differs(
        "txn-offset-commit",
        "empty transactional id in a transaction",
        &[("error_code: None", "error_code: InvalidRequest")],
        VERIFIED,
    ),
    differs(
        "produce",
        "no producer id",
        &[
            ("error_code: None, base_offset: 0", "error_code: InvalidRecord, base_offset: -1"),
            // Responses with an error are compared without it. Old versions do not have it.
            (", log_start_offset: 0", ""),
            (", log_start_offset: -1", ""),
        ],
        "a transactional batch needs a producer; Kafka stores it outside of any transaction",
    ),
    differs(
        "fetch",
        "one open transaction: committed from 0",
        &[
            ("AbortedTransaction { producer_id: producer 1, first_offset: 2 }", ""),
            // Only empty lists are part of the line.
            ("preferred_read_replica", "aborted_transactions: [], preferred_read_replica"),
        ],
        "the response lists only aborted transactions whose records it can contain",
    ),
    differs(
        "list-offsets",
        "open transaction: committed at timestamp -3",
        &[(
            "timestamp: -1, offset: -1, leader_epoch: -1",
            "timestamp: 1000, offset: 0, leader_epoch: 0",
        )],
        "varve returns the latest timestamp before the last stable offset; Kafka returns none if \
         a later record has a higher one",
    ),
    differs(
        "permissions",
        "CreateDelegationToken",
        &[("AuthorizationFailed", "AuthDisabled")],
        "Kafka first checks whether the user may create tokens for the owner",
    ),
    differs(
        "permissions",
        "DescribeGroups",
        &[("group_id: \"open\" }", "group_id: \"open\", authorized_operations: 3400 }")],
        "varve also describes the groups of the newer protocols",
    ),
    differs(
        "permissions",
        "ShareGroupHeartbeat",
        &[("", "ShareGroupHeartbeatResponse { error_code: TopicAuthorizationFailed }")],
        "Kafka rejects the empty member ID before it checks the topics",
    ),
    differs(
        "permissions",
        "DescribeUserScramCredentials",
        &[("DescribeUserScramCredentialsResult { error_code: ClusterAuthorizationFailed }", "")],
        WHOLE,
    ),
    differs(
        "permissions",
        "ListPartitionReassignments",
        &[
            ("OngoingTopicReassignment { name: \"open\" }", ""),
            ("OngoingTopicReassignment { name: \"closed\" }", ""),
        ],
        WHOLE,
    ),
    differs(
        "describe-transactions",
        "id twice",
        &[(REPEATED_STATE, "")],
        "a name that a request repeats is answered once",
    ),
    differs(
        "offset-delete",
        "deletion of the offset",
        &[
            ("OffsetDeleteResponsePartition { partition_index: 0, error_code: None }", ""),
            ("OffsetDeleteResponseTopic { name: \"topic-0\" }", ""),
            ("error_code: None", "error_code: GroupIdNotFound, topics: []"),
        ],
        "varve removes a group without members and offsets at once, Kafka at its next check",
    ),
    differs(
        "consumer-group",
        "repeated join",
        &[
            (
                "error_code: UnreleasedInstanceId, member_id: None, member_epoch: 0, assignment: None",
                "error_code: None, member_id: \"a\", member_epoch: 2",
            ),
            ("", "ConsumerTopicPartitions { topic_id: topic-0, partitions: [0, 1] }"),
        ],
        "a static member may repeat a join whose response was lost",
    ),
    differs("delete-records", "last stable offset", &[(" offset: 1,", " offset: 3,")], LAST_STABLE),
    differs(
        "delete-records",
        "remaining records",
        &[("last_stable_offset: 1,", "last_stable_offset: 3,")],
        LAST_STABLE,
    ),
];
