//! DescribeCluster (API key 60). Returns the brokers and the controller (KIP-700).

use crate::codec::message;

message! {
    /// Returns the brokers and the controller (KIP-700).
    pub struct DescribeClusterRequest, versions 0..=2, flexible 0 {
        include_cluster_authorized_operations: bool = false, 0..;
        endpoint_type: i8 = 1, 1..;
        include_fenced_brokers: bool = false, 2..;
    }
}

message! {
    /// The response to [`DescribeClusterRequest`].
    pub struct DescribeClusterResponse, versions 0..=2, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
        endpoint_type: i8 = 1, 1..;
        cluster_id: String = String::new(), 0..;
        controller_id: i32 = -1, 0..;
        brokers: Vec<DescribeClusterBroker> = Vec::new(), 0..;
        cluster_authorized_operations: i32 = i32::MIN, 0..;
    } tagged {
        // varve's own.
        10000 => cluster_version: i16 = 0, 2..;
    }

    /// Part of [`DescribeClusterResponse`].
    pub struct DescribeClusterBroker, versions 0..=2, flexible 0 {
        broker_id: i32 = 0, 0..;
        host: String = String::new(), 0..;
        port: i32 = 0, 0..;
        rack: Option<String> = None, 0..;
        is_fenced: bool = false, 2..;
    } tagged {
        // varve's own: the code of the `BrokerFault` for which the broker is ejected, or -1.
        10001 => ejected_for: i8 = -1, 2..;
        // varve's own: the broker's release, and the highest cluster version that it supports.
        10002 => release: String = String::new(), 2..;
        10003 => newest_version: i16 = 0, 2..;
        // varve's own: 1 if the broker is drained, 2 if it is decommissioned.
        10004 => intent: i8 = 0, 2..;
        10005 => has_stop_permit: bool = false, 2..;
    }
}
