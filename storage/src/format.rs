//! The names of files, and the encoding of segments and of the small files. FORMAT.md describes
//! them byte by byte.

pub(crate) mod doubt;
pub(crate) mod epochs;
pub(crate) mod fields;
pub(crate) mod index;
pub(crate) mod layout;
pub(crate) mod max_timestamp;
pub(crate) mod partition_state;
pub(crate) mod scan;
pub(crate) mod segment_header;
