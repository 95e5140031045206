//! ShareGroupDescribe (API key 77). Describes share groups (KIP-932).

use super::consumer_group_describe::DescribedAssignment;
use crate::codec::message;

message! {
    /// Describes share groups.
    pub struct ShareGroupDescribeRequest, versions 1..=1, flexible 0 {
        group_ids: Vec<String> = Vec::new(), 1..;
        include_authorized_operations: bool = false, 1..;
    }

    /// The response to [`ShareGroupDescribeRequest`].
    pub struct ShareGroupDescribeResponse, versions 1..=1, flexible 0 {
        throttle_time_ms: i32 = 0, 1..;
        groups: Vec<DescribedShareGroup> = Vec::new(), 1..;
    }

    /// Part of [`ShareGroupDescribeResponse`].
    pub struct DescribedShareGroup, versions 1..=1, flexible 0 {
        error_code: i16 = 0, 1..;
        error_message: Option<String> = None, 1..;
        group_id: String = String::new(), 1..;
        group_state: String = String::new(), 1..;
        group_epoch: i32 = 0, 1..;
        assignment_epoch: i32 = 0, 1..;
        assignor_name: String = String::new(), 1..;
        members: Vec<DescribedShareMember> = Vec::new(), 1..;
        authorized_operations: i32 = i32::MIN, 1..;
    }

    /// Part of [`ShareGroupDescribeResponse`].
    pub struct DescribedShareMember, versions 1..=1, flexible 0 {
        member_id: String = String::new(), 1..;
        rack_id: Option<String> = None, 1..;
        member_epoch: i32 = 0, 1..;
        client_id: String = String::new(), 1..;
        client_host: String = String::new(), 1..;
        subscribed_topic_names: Vec<String> = Vec::new(), 1..;
        assignment: DescribedAssignment = DescribedAssignment::default(), 1..;
    }
}
