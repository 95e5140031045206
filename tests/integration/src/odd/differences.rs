//! Intentional differences between the responses of varve and Kafka.

use super::corpus::Row;
#[derive(Debug)]
pub(super) struct Difference {
    case: u64,
    #[expect(dead_code, reason = "it is for readers, and for the message of a failure")]
    reason: &'static str,
}

const fn differs(case: u64, reason: &'static str) -> Difference {
    Difference { case, reason }
}

const FOLLOWERS: &str =
    "a client cannot speak for a follower: inter-broker requests have a listener of their own";
const DIRECTORIES: &str = "a broker has one log directory; the recorded one had two";
pub(super) static ALL: &[Difference] = &[
    differs(7, "the recorded Kafka did not have ApiVersions 5, for which this body is too short"),
    differs(
        150,
        "a producer that waits for a response gets one; Kafka never responds to null records",
    ),
    differs(
        172,
        "two records of the same offset are rejected; Kafka stores them, and its log has a hole",
    ),
    differs(227, "the state of share groups has no coordinator that a client could use"),
    differs(
        239,
        "a group that a request names twice gets one response, so that repeats multiply no work",
    ),
    differs(325, FOLLOWERS),
    differs(326, FOLLOWERS),
    differs(
        532,
        "without an authorizer, ACLs of an unknown type are treated as all others; Kafka closes the \
         connection",
    ),
    differs(542, DIRECTORIES),
    differs(543, DIRECTORIES),
];

/// The difference for this request, if there is one.
pub(super) fn reason_for(row: &Row) -> Option<&'static Difference> {
    ALL.iter().find(|difference| difference.case == row.case)
}
