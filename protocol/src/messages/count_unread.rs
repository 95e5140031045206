//! CountUnread (API key 30006, varve's own). A group coordinator asks a leader what remains to be
//! read after some offsets.

use crate::codec::message;
use crate::vocabulary::TopicId;

message! {
    /// Asks about partitions of which the receiver has a replica.
    pub struct CountUnreadRequest, versions 0..=0, flexible 0 {
        positions: Vec<ReadPosition> = Vec::new(), 0..;
    } tagged {
        // In the order of the positions. Further positions have no known owner.
        0 => owners: Vec<PositionOwner> = Vec::<PositionOwner>::new(), 0..;
    }

    /// The user or address whose turns the next `count` positions use.
    pub struct PositionOwner, versions 0..=0, flexible 0 {
        owner: String = String::new(), 0..;
        count: i32 = 0, 0..;
    }

    /// Where a group continues to read.
    #[derive(Copy, Eq, PartialOrd, Ord)]
    pub struct ReadPosition, versions 0..=0, flexible 0 {
        topic_id: TopicId = TopicId::ZERO, 0..;
        partition: i32 = 0, 0..;
        /// The committed offset; -1 if there is none.
        offset: i64 = -1, 0..;
        /// Without an offset, the first batch with a record from this time on is the first unread
        /// one.
        since_ms: i64 = -1, 0..;
    }

    /// The response to [`CountUnreadRequest`].
    pub struct CountUnreadResponse, versions 0..=0, flexible 0 {
        /// In the order of the request.
        results: Vec<Unread> = Vec::new(), 0..;
    }

    /// The records that a group has not read in one partition. -1 means unknown.
    #[derive(Copy)]
    pub struct Unread, versions 0..=0, flexible 0 {
        /// Without transaction markers and aborted records.
        records: i64 = -1, 0..;
        /// The offset of the first of them.
        first_offset: i64 = -1, 0..;
        /// The age of the first of them; 0 if there is none.
        age_ms: i64 = -1, 0..;
        /// The time until retention may delete the first of them; -1 also means never.
        time_to_loss_ms: i64 = -1, 0..;
        log_start: i64 = -1, 0..;
        last_stable: i64 = -1, 0..;
        high_watermark: i64 = -1, 0..;
    }
}
