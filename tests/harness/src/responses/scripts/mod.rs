//! The scripts: the same requests for both brokers, in the same order.

mod add_offsets_to_txn;
mod add_partitions_to_txn;
mod consumer_group;
mod delete_records;
mod deleted_topic;
mod describe_producers;
mod describe_transactions;
mod end_txn;
mod fetch;
mod group_members;
mod init_producer_id;
mod list_offsets;
mod list_transactions;
mod offset_delete;
mod offset_fetch;
mod produce;
mod share_group;
mod timeout;
mod txn_offset_commit;
mod write_txn_markers;

use varve_protocol::wire::ApiKey;

use super::script_run::ScriptRun;

/// Requests that depend on one another.
#[derive(Clone, Copy, Debug)]
pub(super) struct Script {
    pub(super) name: &'static str,
    /// The script runs once for each version of this API.
    pub(super) api: ApiKey,
    pub(super) run: fn(&mut ScriptRun),
}

const fn script(name: &'static str, api: ApiKey, run: fn(&mut ScriptRun)) -> Script {
    Script { name, api, run }
}

pub(super) static ALL: &[Script] = &[
    script("init-producer-id", ApiKey::InitProducerId, init_producer_id::run),
    script("add-partitions-to-txn", ApiKey::AddPartitionsToTxn, add_partitions_to_txn::run),
    script("add-offsets-to-txn", ApiKey::AddOffsetsToTxn, add_offsets_to_txn::run),
    script("txn-offset-commit", ApiKey::TxnOffsetCommit, txn_offset_commit::run),
    script("group-members", ApiKey::TxnOffsetCommit, group_members::run),
    script("end-txn", ApiKey::EndTxn, end_txn::run),
    script("produce", ApiKey::Produce, produce::run),
    script("fetch", ApiKey::Fetch, fetch::run),
    script("list-offsets", ApiKey::ListOffsets, list_offsets::run),
    script("offset-fetch", ApiKey::OffsetFetch, offset_fetch::run),
    script("describe-transactions", ApiKey::DescribeTransactions, describe_transactions::run),
    script("list-transactions", ApiKey::ListTransactions, list_transactions::run),
    script("describe-producers", ApiKey::DescribeProducers, describe_producers::run),
    script("write-txn-markers", ApiKey::WriteTxnMarkers, write_txn_markers::run),
    script("delete-records", ApiKey::DeleteRecords, delete_records::run),
    script("offset-delete", ApiKey::OffsetDelete, offset_delete::run),
    script("consumer-group", ApiKey::ConsumerGroupHeartbeat, consumer_group::run),
    script("share-group", ApiKey::ShareFetch, share_group::run),
    script("share-offsets", ApiKey::DescribeShareGroupOffsets, share_group::run),
    script("share-acknowledge", ApiKey::ShareAcknowledge, share_group::run),
    script("deleted-topic", ApiKey::EndTxn, deleted_topic::run),
    script("timeout", ApiKey::EndTxn, timeout::run),
];
