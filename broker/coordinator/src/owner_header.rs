//! The record header that names the owner of stored state.
//!
//! Each record with a value has it, because compaction can remove any of the others. Tools that read
//! Kafka's internal topics ignore headers, but warn about unknown keys.

use varve_budget::Owner;
use varve_protocol::records::Header;

const KEY: &str = "owner";
/// Each record repeats the name, so a longer one is cut.
const NAME_BYTES_MAX: usize = 256;

/// `None` for [`Owner::Unknown`].
#[must_use]
pub fn encode(owner: &Owner) -> Option<Header> {
    if *owner == Owner::Unknown {
        return None;
    }
    let mut name = owner.to_string();
    name.truncate(name.floor_char_boundary(NAME_BYTES_MAX));
    Some(Header::new(KEY, name))
}

/// `None` for any other header.
#[must_use]
pub fn decode(header: &Header) -> Option<Owner> {
    let name = header.value.as_deref().filter(|_| header.key == KEY.as_bytes())?;
    std::str::from_utf8(name).ok().map(Owner::parse)
}

/// What a header adds to a record, rounded up.
#[must_use]
pub fn size(header: &Header) -> usize {
    const LENGTHS_BYTES: usize = 4;
    LENGTHS_BYTES + header.key.len() + header.value.as_deref().map_or(0, <[u8]>::len)
}
