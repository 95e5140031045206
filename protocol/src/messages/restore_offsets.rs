//! RestoreOffsets (API key 30025, varve's own). The controller asks the coordinator of a group to bring
//! back the offsets from before an operation.

use crate::codec::message;
use crate::history::{OffsetChanges, OperationId};

message! {
    /// The coordinator writes all old offsets or none. The request can be repeated.
    pub struct RestoreOffsetsRequest, versions 0..=0, flexible 0 {
        operation: OperationId = OperationId(0), 0..;
        changes: OffsetChanges = OffsetChanges::default(), 0..;
        /// Whom the group is charged to if it no longer exists.
        owner: String = String::new(), 0..;
        validate_only: bool = false, 0..;
    }

    /// The response to [`RestoreOffsetsRequest`].
    pub struct RestoreOffsetsResponse, versions 0..=0, flexible 0 {
        error_code: i16 = 0, 0..;
        /// With `validate_only`: what the request would change.
        changes: OffsetChanges = OffsetChanges::default(), 0..;
    }
}
