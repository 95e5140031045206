//! The limits for schemas and records. Confluent's serializers have none.

use std::time::Duration;

use crate::error::Invalid;

/// The nesting of the declarations in an Avro schema, and of the messages in a Protobuf record.
pub(crate) const DEPTH_MAX: usize = 64;
/// The nesting of an Avro record. A union and a reference to a type count as levels too. Without
/// optimisation, each level takes over 32 KiB of a thread's 2 MiB of stack.
pub(crate) const AVRO_RECORD_DEPTH_MAX: usize = 32;
/// The estimated memory of one decoded key or value.
pub(crate) const RECORD_MEMORY_BYTES_MAX: usize = 32 << 20;
pub(crate) const JSON_BYTES_MAX: usize = 16 << 20;

/// The responses for one schema and its references, together. Confluent Cloud allows 1 MB for a schema.
pub(crate) const DOWNLOAD_BYTES_MAX: usize = 2 << 20;
pub(crate) const DOWNLOAD_TIMEOUT: Duration = Duration::from_secs(10);
/// The direct and indirect references of a schema.
pub(crate) const REFERENCES_MAX: usize = 100;
/// The characters `{`, `[`, `,` and `;` in one text. The parsers need up to a kilobyte or two for each,
/// before the size of the schema is known. A field has up to about five.
pub(crate) const SEPARATORS_MAX: usize = 30_000;
/// The estimated memory of one parsed schema.
pub(crate) const SCHEMA_MEMORY_BYTES_MAX: usize = 16 << 20;
pub(crate) const CACHE_BYTES_MAX: usize = 2 * SCHEMA_MEMORY_BYTES_MAX;

/// Adds up estimates of memory, before a library allocates it.
#[derive(Debug)]
pub(crate) struct Budget {
    used_bytes: usize,
    bytes_max: usize,
}

impl Budget {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { used_bytes: 0, bytes_max }
    }

    pub(crate) fn charge(&mut self, bytes: usize) -> Result<(), Invalid> {
        self.used_bytes = self.used_bytes.saturating_add(bytes);
        match self.used_bytes <= self.bytes_max {
            true => Ok(()),
            false => Err(Invalid::TooLarge { bytes_max: self.bytes_max }),
        }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes
    }
}

/// The memory of a type, a field or a symbol. The libraries keep several copies of its full name.
pub(crate) fn declaration_bytes(name_bytes: usize) -> usize {
    512 + 4 * name_bytes
}

pub(crate) fn check_separators(text: &str) -> Result<(), Invalid> {
    let count = text.matches(['{', '[', ',', ';']).count();
    if count <= SEPARATORS_MAX { Ok(()) } else { Err(Invalid::TooManySeparators) }
}

/// The depth of what is nested in something at `depth`.
pub(crate) fn descend(depth: usize) -> Result<usize, Invalid> {
    if depth < DEPTH_MAX { Ok(depth + 1) } else { Err(Invalid::TooDeep { depth_max: DEPTH_MAX }) }
}
