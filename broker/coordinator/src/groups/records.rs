//! The records of the offsets topic, in Kafka's own schemas.
//!
//! | key version | key | value | versions read | version written |
//! |---|---|---|---|---|
//! | 0, 1 | group, topic, partition | OffsetCommitValue | 0 to 4 | 1 with an expiry, 4 with a topic id, else 3 |
//! | 2 | group | GroupMetadataValue | 0 to 4 | 3 |
//!
//! Offsets of a transaction are ordinary commits in a transactional batch.
//!
//! Key and value open with their version, two bytes, big endian. A record without a value takes
//! back what its key names. Keys of other versions belong to protocols that this coordinator does
//! not have; they are left alone. Source: Kafka's `coordinator-key` and `coordinator-value` message
//! schemas of the group coordinator.

use std::collections::BTreeSet;

use bytes::{BufMut, Bytes, BytesMut};
use varve_protocol::vocabulary::{TimestampMs, TopicId};

use self::fields::{
    Reader, put_bytes, put_compact_length, put_nullable_string, put_string, put_varint,
};
use super::offsets::Committed;
use crate::state_machine::LogRecord;

mod error;
mod fields;

pub use self::error::RecordError;

const OFFSET_COMMIT_KEY: i16 = 1;
const GROUP_METADATA_KEY: i16 = 2;
const GROUP_METADATA_VALUE: i16 = 3;
/// The first version of both values with compact fields and tags.
const FLEXIBLE: i16 = 4;
/// The tag of the topic id in OffsetCommitValue v4.
const TOPIC_ID_TAG: u32 = 0;

/// One record of the offsets topic.
#[derive(Clone, Debug, PartialEq)]
pub enum CoordinatorRecord {
    /// A committed offset, or its end.
    OffsetCommit {
        /// The group.
        group: String,
        /// The topic's name.
        topic: String,
        /// The partition.
        partition: i32,
        /// The position; `None` takes it back.
        value: Option<Committed>,
    },
    /// A group's generation, or its end.
    GroupMetadata {
        /// The group.
        group: String,
        /// The generation; `None` takes the group back.
        value: Option<GroupMetadata>,
    },
}

/// A stored generation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupMetadata {
    /// The kind of group; empty when it only holds offsets.
    pub protocol_type: String,
    /// The generation.
    pub generation: i32,
    /// The chosen protocol.
    pub protocol: Option<String>,
    /// The leader's member id.
    pub leader: Option<String>,
    /// Since when it is in its state.
    pub state_since: Option<TimestampMs>,
    /// The members and their assignments.
    pub members: Vec<MemberMetadata>,
}

/// A stored member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberMetadata {
    /// Its id.
    pub member_id: String,
    /// Its static instance id.
    pub group_instance_id: Option<String>,
    /// The client id that it joined with.
    pub client_id: String,
    /// The address that it joined from.
    pub client_host: String,
    /// How long a rebalance waits for it.
    pub rebalance_timeout_ms: i32,
    /// How long it may be silent.
    pub session_timeout_ms: i32,
    /// Its metadata for the chosen protocol.
    pub subscription: Bytes,
    /// Its assignment.
    pub assignment: Bytes,
}

impl LogRecord for CoordinatorRecord {
    type Error = RecordError;
    const TOPIC: &'static str = "offsets";

    fn encode_key(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Self::OffsetCommit { group, topic, partition, .. } => {
                out.put_i16(OFFSET_COMMIT_KEY);
                put_string(&mut out, group);
                put_string(&mut out, topic);
                out.put_i32(*partition);
            }
            Self::GroupMetadata { group, .. } => {
                out.put_i16(GROUP_METADATA_KEY);
                put_string(&mut out, group);
            }
        }
        out.freeze()
    }

    fn encode_value(&self) -> Option<Bytes> {
        match self {
            Self::OffsetCommit { value, .. } => value.as_ref().map(encode_committed),
            Self::GroupMetadata { value, .. } => value.as_ref().map(encode_group),
        }
    }

    fn decode(key: &[u8], value: Option<&[u8]>) -> Result<Option<Self>, RecordError> {
        let mut reader = Reader::new(key);
        match reader.i16()? {
            0 | OFFSET_COMMIT_KEY => Ok(Some(Self::OffsetCommit {
                group: reader.string()?,
                topic: reader.string()?,
                partition: reader.i32()?,
                value: value.map(decode_committed).transpose()?,
            })),
            GROUP_METADATA_KEY => Ok(Some(Self::GroupMetadata {
                group: reader.string()?,
                value: value.map(decode_group).transpose()?,
            })),
            _ => Ok(None),
        }
    }
}

fn encode_committed(committed: &Committed) -> Bytes {
    let version = match committed.expires_at {
        Some(_) => 1,
        None if committed.topic_id == TopicId::ZERO => 3,
        None => FLEXIBLE,
    };
    let mut out = BytesMut::with_capacity(64 + committed.metadata.len());
    out.put_i16(version);
    out.put_i64(committed.offset);
    if version >= 3 {
        out.put_i32(committed.leader_epoch);
    }
    if version >= FLEXIBLE {
        put_compact_length(&mut out, committed.metadata.len());
        out.put_slice(committed.metadata.as_bytes());
    } else {
        put_string(&mut out, &committed.metadata);
    }
    out.put_i64(committed.committed_at.0);
    if let Some(expires_at) = committed.expires_at {
        out.put_i64(expires_at.0);
    }
    if version >= FLEXIBLE {
        put_varint(&mut out, 1);
        put_varint(&mut out, TOPIC_ID_TAG);
        put_varint(&mut out, 16);
        out.put_slice(&committed.topic_id.0.to_be_bytes());
    }
    out.freeze()
}

fn decode_committed(bytes: &[u8]) -> Result<Committed, RecordError> {
    let mut reader = Reader::new(bytes);
    let version = reader.version()?;
    let offset = reader.i64()?;
    let leader_epoch = if version >= 3 { reader.i32()? } else { -1 };
    let metadata = if version >= FLEXIBLE { reader.compact_string()? } else { reader.string()? };
    let committed_at = TimestampMs(reader.i64()?);
    let expires_at = if version == 1 { Some(reader.i64()?) } else { None };
    let mut topic_id = TopicId::ZERO;
    if version >= FLEXIBLE {
        reader.tags(|tag, data| {
            if tag == TOPIC_ID_TAG
                && let Ok(id) = <[u8; 16]>::try_from(data)
            {
                topic_id = TopicId(u128::from_be_bytes(id));
            }
        })?;
    }
    Ok(Committed {
        offset,
        leader_epoch,
        metadata,
        committed_at,
        expires_at: expires_at.filter(|at| *at >= 0).map(TimestampMs),
        topic_id,
    })
}

fn encode_group(group: &GroupMetadata) -> Bytes {
    let mut out = BytesMut::new();
    out.put_i16(GROUP_METADATA_VALUE);
    put_string(&mut out, &group.protocol_type);
    out.put_i32(group.generation);
    put_nullable_string(&mut out, group.protocol.as_deref());
    put_nullable_string(&mut out, group.leader.as_deref());
    out.put_i64(group.state_since.map_or(-1, |since| since.0));
    out.put_i32(i32::try_from(group.members.len()).expect("members are bounded"));
    for member in &group.members {
        put_string(&mut out, &member.member_id);
        put_nullable_string(&mut out, member.group_instance_id.as_deref());
        put_string(&mut out, &member.client_id);
        put_string(&mut out, &member.client_host);
        out.put_i32(member.rebalance_timeout_ms);
        out.put_i32(member.session_timeout_ms);
        put_bytes(&mut out, &member.subscription);
        put_bytes(&mut out, &member.assignment);
    }
    out.freeze()
}

fn decode_group(bytes: &[u8]) -> Result<GroupMetadata, RecordError> {
    let mut reader = Reader::new(bytes);
    let version = reader.version()?;
    let flexible = version >= FLEXIBLE;
    let protocol_type = reader.text(flexible)?;
    let generation = reader.i32()?;
    let protocol = reader.nullable_text(flexible)?;
    let leader = reader.nullable_text(flexible)?;
    let since = if version >= 2 { reader.i64()? } else { -1 };
    let count = reader.count(flexible)?;
    let mut members = Vec::with_capacity(count);
    for _ in 0..count {
        members.push(decode_member(&mut reader, version)?);
    }
    if flexible {
        reader.tags(|_, _| {})?;
    }
    refuse_repeated_members(&members)?;
    let state_since = (since >= 0).then_some(TimestampMs(since));
    Ok(GroupMetadata { protocol_type, generation, protocol, leader, state_since, members })
}

fn refuse_repeated_members(members: &[MemberMetadata]) -> Result<(), RecordError> {
    let (mut ids, mut instances) = (BTreeSet::new(), BTreeSet::new());
    for member in members {
        if !ids.insert(&member.member_id) {
            return Err(RecordError::RepeatedMember(member.member_id.clone()));
        }
        if let Some(instance) = &member.group_instance_id
            && !instances.insert(instance)
        {
            return Err(RecordError::RepeatedMember(instance.clone()));
        }
    }
    Ok(())
}

fn decode_member(reader: &mut Reader<'_>, version: i16) -> Result<MemberMetadata, RecordError> {
    let flexible = version >= FLEXIBLE;
    let member_id = reader.text(flexible)?;
    let group_instance_id = if version >= 3 { reader.nullable_text(flexible)? } else { None };
    let client_id = reader.text(flexible)?;
    let client_host = reader.text(flexible)?;
    let rebalance_timeout = if version >= 1 { Some(reader.i32()?) } else { None };
    let session_timeout_ms = reader.i32()?;
    let subscription = reader.bytes(flexible)?;
    let assignment = reader.bytes(flexible)?;
    if flexible {
        reader.tags(|_, _| {})?;
    }
    Ok(MemberMetadata {
        member_id,
        group_instance_id,
        client_id,
        client_host,
        rebalance_timeout_ms: rebalance_timeout.unwrap_or(session_timeout_ms),
        session_timeout_ms,
        subscription,
        assignment,
    })
}

#[cfg(test)]
mod tests;
