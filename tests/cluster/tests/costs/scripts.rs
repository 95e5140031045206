//! Valid sequences of requests. They create the states in which other requests have an effect.

use varve_protocol::ApiKey::{
    self, AddOffsetsToTxn, AddPartitionsToTxn, ConsumerGroupHeartbeat, EndTxn, Fetch, Heartbeat,
    InitProducerId, JoinGroup, LeaveGroup, OffsetCommit, Produce, ShareFetch, ShareGroupHeartbeat,
    SyncGroup, TxnOffsetCommit,
};

/// What one kind of client sends, from its start to its end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Script {
    pub(crate) name: &'static str,
    pub(crate) steps: &'static [Step],
    /// After this many steps, the client has the most state. Every API is tried there.
    pub(crate) prelude_len: usize,
    pub(crate) is_static: bool,
    pub(crate) is_transactional: bool,
    /// Whether the client writes compressed batches to the compacted topic.
    pub(crate) is_compacted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    pub(crate) api: ApiKey,
    pub(crate) sender: Sender,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Sender {
    Client,
    /// The client, after it has lost its member ID.
    Restarted,
    /// The client, with the member epoch that leaves a group.
    Leaving,
    /// The client, once a new segment is due.
    Delayed,
    /// Another member of the client's group.
    Peer,
}

impl Step {
    pub(crate) const fn of(api: ApiKey) -> Self {
        Self { api, sender: Sender::Client }
    }

    const fn by(sender: Sender, api: ApiKey) -> Self {
        Self { api, sender }
    }
}

pub(crate) const NO_STATE: Script = Script {
    name: "no state",
    steps: &[],
    prelude_len: 0,
    is_static: false,
    is_transactional: true,
    is_compacted: false,
};

const CLIENT: Script = Script { is_transactional: false, ..NO_STATE };

pub(crate) const SCRIPTS: &[Script] = &[
    Script {
        name: "fetch session",
        steps: &[Step::of(Produce), Step::of(Fetch), Step::of(Fetch)],
        prelude_len: 2,
        ..CLIENT
    },
    Script {
        name: "compacted topic",
        steps: &[Step::of(Produce), Step::by(Sender::Delayed, Produce)],
        prelude_len: 1,
        is_compacted: true,
        ..CLIENT
    },
    Script {
        name: "idempotent producer",
        steps: &[Step::of(InitProducerId), Step::of(Produce)],
        prelude_len: 2,
        ..CLIENT
    },
    Script {
        name: "transaction",
        steps: &[
            Step::of(InitProducerId),
            Step::of(AddPartitionsToTxn),
            Step::of(Produce),
            Step::of(AddOffsetsToTxn),
            Step::of(TxnOffsetCommit),
            Step::of(EndTxn),
        ],
        prelude_len: 5,
        is_transactional: true,
        ..CLIENT
    },
    Script { name: "offsets", steps: &[Step::of(OffsetCommit)], prelude_len: 1, ..CLIENT },
    Script {
        name: "pending member",
        steps: &[Step::of(JoinGroup), Step::of(LeaveGroup)],
        prelude_len: 1,
        ..CLIENT
    },
    Script {
        name: "dynamic member",
        steps: &[
            Step::of(JoinGroup),
            Step::of(JoinGroup),
            Step::of(SyncGroup),
            Step::of(Heartbeat),
            Step::of(OffsetCommit),
            Step::of(LeaveGroup),
        ],
        prelude_len: 3,
        ..CLIENT
    },
    Script {
        name: "static member",
        steps: &[
            Step::of(JoinGroup),
            Step::of(SyncGroup),
            Step::by(Sender::Restarted, JoinGroup),
            Step::by(Sender::Peer, JoinGroup),
            Step::by(Sender::Peer, LeaveGroup),
        ],
        prelude_len: 2,
        is_static: true,
        ..CLIENT
    },
    Script {
        name: "consumer group",
        steps: &[
            Step::of(ConsumerGroupHeartbeat),
            Step::of(ConsumerGroupHeartbeat),
            Step::of(OffsetCommit),
            Step::by(Sender::Leaving, ConsumerGroupHeartbeat),
        ],
        prelude_len: 3,
        ..CLIENT
    },
    Script {
        name: "share group",
        steps: &[
            Step::of(ShareGroupHeartbeat),
            Step::of(ShareFetch),
            Step::of(Produce),
            Step::of(ShareFetch),
            Step::by(Sender::Leaving, ShareGroupHeartbeat),
        ],
        prelude_len: 4,
        ..CLIENT
    },
];
