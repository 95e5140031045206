//! DescribeConfigs (API key 32). Returns settings and the sources of their values.

use crate::codec::{MaybeEncoded, message};
use crate::condition::Condition;

/// The `resource_type` of a broker.
pub const BROKER_RESOURCE: i8 = 4;

message! {
    /// Returns settings and the sources of their values.
    pub struct DescribeConfigsRequest, versions 1..=4, flexible 4 {
        resources: Vec<DescribeConfigsResource> = Vec::new(), 1..;
        include_synonyms: bool = false, 1..;
        include_documentation: bool = false, 3..;
    } tagged {
        // varve's own.
        10000 => include_conditions: bool = false, 4..;
    }

    /// Part of [`DescribeConfigsRequest`].
    pub struct DescribeConfigsResource, versions 1..=4, flexible 4 {
        resource_type: i8 = 0, 1..;
        resource_name: String = String::new(), 1..;
        configuration_keys: Option<Vec<String>> = Some(Default::default()), 1..;
    }
}

message! {
    /// The response to [`DescribeConfigsRequest`].
    pub struct DescribeConfigsResponse, versions 1..=4, flexible 4 {
        throttle_time_ms: i32 = 0, 1..;
        results: Vec<DescribeConfigsResult> = Vec::new(), 1..;
    } tagged {
        // varve's own: of the responding broker, if it is one of the resources.
        10000 => conditions: Vec<Condition> = Vec::<Condition>::new(), 4..;
    }

    /// Part of [`DescribeConfigsResponse`].
    pub struct DescribeConfigsResult, versions 1..=4, flexible 4 {
        error_code: i16 = 0, 1..;
        error_message: Option<String> = Some(Default::default()), 1..;
        resource_type: i8 = 0, 1..;
        resource_name: String = String::new(), 1..;
        configs: MaybeEncoded<Vec<DescribeConfigsResourceResult>> = MaybeEncoded::default(), 1..;
    }

    /// Part of [`DescribeConfigsResponse`].
    pub struct DescribeConfigsResourceResult, versions 1..=4, flexible 4 {
        name: String = String::new(), 1..;
        value: Option<String> = Some(Default::default()), 1..;
        read_only: bool = false, 1..;
        config_source: i8 = -1, 1..;
        is_sensitive: bool = false, 1..;
        synonyms: Vec<DescribeConfigsSynonym> = Vec::new(), 1..;
        config_type: i8 = 0, 3..;
        documentation: Option<String> = Some(Default::default()), 3..;
    }

    /// Part of [`DescribeConfigsResponse`].
    pub struct DescribeConfigsSynonym, versions 1..=4, flexible 4 {
        name: String = String::new(), 1..;
        value: Option<String> = Some(Default::default()), 1..;
        source: i8 = 0, 1..;
    }
}
