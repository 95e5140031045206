//! Compresses and decompresses the records of a batch.
//!
//! Decompression is a stream, and stops as soon as the output exceeds the limits. It never
//! allocates memory for a size that the input only claims. Apart from the output that the caller
//! keeps, it uses one chunk of memory (64 KiB, or one block for Snappy and LZ4).

use std::cell::Cell;
use std::io::{self, Read, Write};

use bytes::Bytes;
use zstd::zstd_safe::{self, CCtx, CParameter, DCtx, DParameter, InBuffer, OutBuffer};

use super::compression::Compression;
use super::error::DecompressError;
use super::lz4::{self, Lz4Stream};
use super::snappy::{self, SnappyStream};

/// The size of one chunk of gzip or zstd output.
const CHUNK_BYTES: usize = 64 * 1024;
/// A thread reuses its zstd contexts, unless a frame with a large window made them larger than
/// this.
const KEPT_CONTEXT_BYTES_MAX: usize = 16 << 20;
/// From this level on, zstd's two tables can have more than 2^[`TABLE_LOG_MAX`] entries. At level
/// 22, they would take 256 MiB for an input of 16 MiB.
const LARGE_TABLES_LEVEL_MIN: i32 = 10;
/// 8 MiB for a table. zstd itself chooses no more for an input of up to 1 MiB.
const TABLE_LOG_MAX: u32 = 21;

/// Limits for the output of decompression.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DecompressLimits {
    /// The maximum size of the output.
    pub output_max: usize,
    /// The largest zstd window, as a power of two. The highest level of zstd and Kafka's own
    /// clients use 27 (128 MiB). Memory of the window is used only as output is produced, so
    /// `output_max` limits it.
    pub zstd_window_log_max: u32,
}

impl Default for DecompressLimits {
    fn default() -> Self {
        Self { output_max: 128 << 20, zstd_window_log_max: 27 }
    }
}

impl DecompressLimits {
    /// Limits for batches that are stored in a log. They were checked on arrival, maybe with other
    /// settings, and must stay readable. The size of the records is limited only by what the batch
    /// length can express.
    pub const STORED: Self = Self { output_max: i32::MAX as usize, zstd_window_log_max: 27 };
}

/// Compresses `input`. `level` is the level of the codec (gzip 1–9, zstd −7–22) and is clamped to
/// that range. The other codecs have no level. `Compression::None` copies the input.
pub fn compress(compression: Compression, level: Option<i32>, input: &[u8]) -> Vec<u8> {
    match compression {
        Compression::None => input.to_vec(),
        Compression::Gzip => gzip(level, input),
        Compression::Snappy => snappy::compress(input),
        Compression::Lz4 => lz4::compress(input),
        Compression::Zstd => zstd(level, input),
    }
}

/// Decompresses all of `input`.
///
/// # Errors
/// [`DecompressError`], as soon as the output exceeds a limit.
pub fn decompress(
    compression: Compression,
    input: &Bytes,
    limits: &DecompressLimits,
) -> Result<Bytes, DecompressError> {
    if compression == Compression::None {
        return Ok(input.clone());
    }
    let mut out = Vec::new();
    let mut stream = Decompressor::new(compression, input, limits)?;
    while stream.read_chunk(&mut out)? {}
    Ok(Bytes::from(out))
}

/// A stream of decompressed chunks that stops at its limits.
pub(super) struct Decompressor<'a> {
    codec: Codec<'a>,
    output_max: usize,
    /// The remaining output that is allowed.
    room: usize,
}

enum Codec<'a> {
    Stored(&'a [u8]),
    Gzip(Box<GzipStream<'a>>),
    Snappy(SnappyStream<'a>),
    Lz4(Lz4Stream<'a>),
    Zstd(ZstdStream<'a>),
}

impl<'a> Decompressor<'a> {
    pub(super) fn new(
        compression: Compression,
        input: &'a [u8],
        limits: &DecompressLimits,
    ) -> Result<Self, DecompressError> {
        let codec = match compression {
            Compression::None => Codec::Stored(input),
            Compression::Gzip => Codec::Gzip(Box::new(GzipStream::new(input))),
            Compression::Snappy => Codec::Snappy(SnappyStream::new(input)),
            Compression::Lz4 => Codec::Lz4(Lz4Stream::new(input)?),
            Compression::Zstd => Codec::Zstd(ZstdStream::new(input, limits)?),
        };
        Ok(Self { codec, output_max: limits.output_max, room: limits.output_max })
    }

    /// The size of all chunks so far.
    pub(super) fn output_bytes(&self) -> usize {
        self.output_max - self.room
    }

    /// Appends the next chunk to `out`. Returns `Ok(false)` at the end.
    pub(super) fn read_chunk(&mut self, out: &mut Vec<u8>) -> Result<bool, DecompressError> {
        let before = out.len();
        let more = match &mut self.codec {
            Codec::Stored(rest) => {
                let chunk;
                (chunk, *rest) = rest.split_at(rest.len().min(CHUNK_BYTES));
                out.extend_from_slice(chunk);
                Ok(!chunk.is_empty())
            }
            Codec::Gzip(stream) => stream.read_chunk(out),
            Codec::Snappy(stream) => stream.read_block(out, self.room),
            Codec::Lz4(stream) => stream.read_block(out, self.room),
            Codec::Zstd(stream) => stream.read_chunk(out),
        };
        let more = match more {
            Err(DecompressError::TooLarge { .. }) => return Err(self.over_limit()),
            other => other?,
        };
        let produced = out.len() - before;
        if produced > self.room {
            return Err(self.over_limit());
        }
        self.room -= produced;
        Ok(more)
    }

    fn over_limit(&self) -> DecompressError {
        DecompressError::TooLarge { output_max: self.output_max }
    }
}

fn gzip(level: Option<i32>, input: &[u8]) -> Vec<u8> {
    let level = match level {
        // The value is clamped to 1..=9, so the cast does not change it.
        Some(level) => flate2::Compression::new(level.clamp(1, 9) as u32),
        None => flate2::Compression::default(),
    };
    let out = Vec::with_capacity(input.len() / 2 + 64);
    let mut encoder = flate2::write::GzEncoder::new(out, level);
    encoder.write_all(input).expect("writing to memory cannot fail");
    encoder.finish().expect("writing to memory cannot fail")
}

/// The shortest gzip member: a header of ten bytes and a trailer of eight.
const GZIP_MEMBER_BYTES_MIN: usize = 18;

/// A stream of gzip members. Bytes after the last member are padding if they do not start another
/// member. They are ignored, as in Java's `GZIPInputStream`, which Kafka uses.
struct GzipStream<'a> {
    member: flate2::bufread::GzDecoder<&'a [u8]>,
}

impl<'a> GzipStream<'a> {
    fn new(input: &'a [u8]) -> Self {
        Self { member: flate2::bufread::GzDecoder::new(input) }
    }

    fn read_chunk(&mut self, out: &mut Vec<u8>) -> Result<bool, DecompressError> {
        let start = out.len();
        out.resize(start + CHUNK_BYTES, 0);
        loop {
            match self.member.read(&mut out[start..]) {
                Ok(0) if self.begin_next_member() => {}
                Ok(count) => {
                    out.truncate(start + count);
                    return Ok(count > 0);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    out.truncate(start);
                    return Err(DecompressError::malformed(Compression::Gzip, error));
                }
            }
        }
    }

    /// Whether another member follows the one that ended.
    fn begin_next_member(&mut self) -> bool {
        let rest = *self.member.get_ref();
        if rest.len() < GZIP_MEMBER_BYTES_MIN {
            return false;
        }
        let next = flate2::bufread::GzDecoder::new(rest);
        let is_member = next.header().is_some();
        if is_member {
            self.member = next;
        }
        is_member
    }
}

thread_local! {
    // Creating a context costs more than compressing a small batch.
    static COMPRESS_CONTEXT: Cell<Option<CCtx<'static>>> = const { Cell::new(None) };
    static DECOMPRESS_CONTEXT: Cell<Option<DCtx<'static>>> = const { Cell::new(None) };
}

/// Prepares a context for an input of this size.
fn zstd_context(level: Option<i32>, input_bytes: usize) -> CCtx<'static> {
    let mut context = COMPRESS_CONTEXT.take().unwrap_or_default();
    let level = level.unwrap_or(zstd_safe::CLEVEL_DEFAULT).clamp(-7, 22);
    let is_large = level >= LARGE_TABLES_LEVEL_MIN && input_bytes > 1 << 20;
    // With 0, the level decides.
    let table_log = if is_large { TABLE_LOG_MAX } else { 0 };
    for parameter in [
        CParameter::CompressionLevel(level),
        CParameter::HashLog(table_log),
        CParameter::ChainLog(table_log),
    ] {
        context.set_parameter(parameter).expect("the parameter is within zstd's range");
    }
    context
}

fn zstd(level: Option<i32>, input: &[u8]) -> Vec<u8> {
    let mut context = zstd_context(level, input.len());
    let mut out = Vec::with_capacity(zstd_safe::compress_bound(input.len()));
    context.compress2(&mut out, input).expect("the output holds compress_bound of the input");
    if context.sizeof() <= KEPT_CONTEXT_BYTES_MAX {
        COMPRESS_CONTEXT.set(Some(context));
    }
    out
}

struct ZstdStream<'a> {
    /// `None` only during the drop.
    context: Option<DCtx<'static>>,
    input: InBuffer<'a>,
    /// How many bytes zstd still expects for the frame; 0 between frames.
    wanted: usize,
}

impl<'a> ZstdStream<'a> {
    fn new(input: &'a [u8], limits: &DecompressLimits) -> Result<Self, DecompressError> {
        let mut context = DECOMPRESS_CONTEXT.take().unwrap_or_default();
        let set = context.reset(zstd_safe::ResetDirective::SessionAndParameters).and_then(|_| {
            context.set_parameter(DParameter::WindowLogMax(limits.zstd_window_log_max))
        });
        set.map_err(zstd_malformed)?;
        Ok(Self { context: Some(context), input: InBuffer::around(input), wanted: 0 })
    }

    fn read_chunk(&mut self, out: &mut Vec<u8>) -> Result<bool, DecompressError> {
        let context = self.context.as_mut().expect("taken only by drop");
        let start = out.len();
        out.reserve(CHUNK_BYTES);
        // The spare capacity may be larger than a chunk. zstd must not fill all of it, because
        // limits are checked between chunks.
        out.resize(start + CHUNK_BYTES, 0);
        let mut filled = 0;
        while filled == 0 {
            let is_at_end = self.input.pos() == self.input.src.len();
            if is_at_end && self.wanted == 0 {
                break;
            }
            let mut output = OutBuffer::around(&mut out[start..]);
            let result = context.decompress_stream(&mut output, &mut self.input);
            filled = output.pos();
            self.wanted = match result {
                Ok(wanted) => wanted,
                Err(code) => {
                    out.truncate(start);
                    return Err(zstd_malformed(code));
                }
            };
            if is_at_end && filled == 0 && self.wanted != 0 {
                out.truncate(start);
                return Err(DecompressError::malformed(
                    Compression::Zstd,
                    "the frame is truncated",
                ));
            }
        }
        out.truncate(start + filled);
        Ok(filled > 0)
    }
}

impl Drop for ZstdStream<'_> {
    fn drop(&mut self) {
        if let Some(context) = self.context.take()
            && context.sizeof() <= KEPT_CONTEXT_BYTES_MAX
        {
            DECOMPRESS_CONTEXT.set(Some(context));
        }
    }
}

fn zstd_malformed(code: zstd_safe::ErrorCode) -> DecompressError {
    DecompressError::malformed(Compression::Zstd, zstd_safe::get_error_name(code))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: the owner of a topic could make the broker allocate 256 MiB for one batch.
    #[test]
    fn a_high_level_of_zstd_needs_little_memory() {
        let input = vec![0; 8 << 20];
        let mut context = zstd_context(Some(22), input.len());
        let mut out: Vec<u8> = Vec::with_capacity(zstd_safe::compress_bound(input.len()));
        context.compress2(&mut out, &input).unwrap();
        assert!(context.sizeof() < 24 << 20, "{}", context.sizeof());
    }
}
