//! DescribeEvents (API key 31000, varve's own). Returns the latest changes of the metadata.

use crate::codec::message;

message! {
    /// Returns the latest events that match both filters.
    pub struct DescribeEventsRequest, versions 0..=0, flexible 0 {
        /// Only events of this topic, and summaries that may include it.
        topic: Option<String> = None, 0..;
        /// Only events at this time or later, in milliseconds since 1970.
        since_ms: i64 = 0, 0..;
        count_max: i32 = 0, 0..;
    }

    /// The response to [`DescribeEventsRequest`].
    pub struct DescribeEventsResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        error_code: i16 = 0, 0..;
        /// The events in the order in which they happened.
        events: Vec<DescribedEvent> = Vec::new(), 0..;
    } tagged {
        0 => error_message: Option<String> = None::<String>, 0..;
    }

    /// Part of [`DescribeEventsResponse`].
    pub struct DescribedEvent, versions 0..=0, flexible 0 {
        /// By the controller's clock, in milliseconds since 1970.
        time_ms: i64 = 0, 0..;
        kind: String = String::new(), 0..;
        /// Such as `orders/3` or `broker 2`.
        subject: String = String::new(), 0..;
        change: String = String::new(), 0..;
        reason: String = String::new(), 0..;
    }
}
