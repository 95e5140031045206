//! Zigzag variable-length integers in records (protobuf's `sint32` and `sint64`).
//!
//! Like Kafka, the reader accepts encodings that are longer than necessary, up to 5 bytes for 32
//! bits and 10 bytes for 64 bits. Unlike Kafka, it rejects excess bits, because clients disagree
//! about their value. A consumer could otherwise skip records.

/// Reads a 32-bit integer at `*position` and advances the position past it. Returns `None` if the
/// bytes end first or the integer is too large. `*position` is then unspecified.
#[inline]
pub(super) fn read_i32(bytes: &[u8], position: &mut usize) -> Option<i32> {
    let first = *bytes.get(*position)?;
    if first < 0x80 {
        *position += 1;
        return Some(unzigzag32(u32::from(first)));
    }
    let second = *bytes.get(*position + 1)?;
    if second < 0x80 {
        *position += 2;
        return Some(unzigzag32(u32::from(first & 0x7f) | u32::from(second) << 7));
    }
    read_i32_long(bytes, position)
}

#[cold]
fn read_i32_long(bytes: &[u8], position: &mut usize) -> Option<i32> {
    let mut value = 0_u32;
    for index in 0..5 {
        let byte = *bytes.get(*position + index)?;
        value |= u32::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            *position += index + 1;
            return (index < 4 || byte < 0x10).then(|| unzigzag32(value));
        }
    }
    None
}

/// Reads a 64-bit integer at `*position` and advances the position past it. Returns `None` if the
/// bytes end first or the integer is too large. `*position` is then unspecified.
#[inline]
pub(super) fn read_i64(bytes: &[u8], position: &mut usize) -> Option<i64> {
    let first = *bytes.get(*position)?;
    if first < 0x80 {
        *position += 1;
        return Some(unzigzag64(u64::from(first)));
    }
    let mut value = u64::from(first & 0x7f);
    for index in 1..10 {
        let byte = *bytes.get(*position + index)?;
        value |= u64::from(byte & 0x7f) << (7 * index);
        if byte < 0x80 {
            *position += index + 1;
            return (index < 9 || byte < 0x02).then(|| unzigzag64(value));
        }
    }
    None
}

/// Appends a 32-bit integer.
pub(super) fn write_i32(out: &mut Vec<u8>, value: i32) {
    write_u64(out, u64::from(zigzag32(value)));
}

/// Appends a 64-bit integer.
pub(super) fn write_i64(out: &mut Vec<u8>, value: i64) {
    write_u64(out, zigzag64(value));
}

/// The number of bytes that [`write_i32`] writes, 1 to 5.
pub(super) const fn size_i32(value: i32) -> usize {
    size_u64(zigzag32(value) as u64)
}

/// The number of bytes that [`write_i64`] writes, 1 to 10.
pub(super) const fn size_i64(value: i64) -> usize {
    size_u64(zigzag64(value))
}

fn write_u64(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        // The mask keeps seven bits, so the cast does not change the value.
        out.push((value & 0x7f) as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

const fn size_u64(value: u64) -> usize {
    let bits = 64 - (value | 1).leading_zeros() as usize;
    bits.div_ceil(7)
}

const fn zigzag32(value: i32) -> u32 {
    ((value << 1) ^ (value >> 31)) as u32
}

const fn zigzag64(value: i64) -> u64 {
    ((value << 1) ^ (value >> 63)) as u64
}

const fn unzigzag32(value: u32) -> i32 {
    (value >> 1) as i32 ^ -((value & 1) as i32)
}

const fn unzigzag64(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}
