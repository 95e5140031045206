//! A client that generates its requests, and repeats the IDs and epochs of the responses.

use std::time::Duration;

use bytes::Bytes;
use varve_protocol::ApiKey;
use varve_protocol::messages::{
    self, ConsumerGroupHeartbeatResponse, EndTxnResponse, FetchResponse, InitProducerIdResponse,
    JoinGroupResponse, ShareGroupHeartbeatResponse,
};
use varve_protocol::vocabulary::TopicId;
use varve_protocol::wire::{
    FieldName, FieldValues, Request, RequestHeader, decode_body, encode_request,
};

use crate::scripts::{Script, Sender, Step};
use crate::testbed::{Connection, SEGMENT_MS, Testbed, User};
use crate::values::{FieldType, Inflation, Values};

macro_rules! table {
    (clients {
        $($api:ident = $key:literal, $versions:expr, $module:ident::{$request:ident, $response:ident};)*
    } $($between_brokers:tt)*) => {
        fn generate(api: ApiKey, version: i16, values: &mut Values<'_>) -> Option<Bytes> {
            match api {
                $(ApiKey::$api => generate_as::<messages::$request>(version, values),)*
                _ => unreachable!("only brokers send {api:?}"),
            }
        }

        fn describe(api: ApiKey, version: i16, body: Bytes) -> String {
            match api {
                $(ApiKey::$api => {
                    format!("{:?}", decode_body::<messages::$response>(body, version).unwrap())
                })*
                _ => unreachable!("only brokers send {api:?}"),
            }
        }
    };
}

varve_protocol::with_apis!(table);

pub(crate) struct Client {
    pub(crate) state: ClientState,
    /// How long the client waits for a response. Then it continues on a new connection.
    patience: Duration,
    connection: Option<Connection>,
}

/// What the fields of a request depend on.
#[derive(Clone, Debug)]
pub(crate) struct ClientState {
    user: User,
    pub(crate) script: Script,
    number: usize,
    /// The group ID and the transactional ID.
    pub(crate) name: String,
    member: Member,
    peer: Member,
    pub(crate) producer_id: i64,
    pub(crate) producer_epoch: i16,
    pub(crate) sequence: i32,
    pub(crate) fetch_session_id: i32,
    pub(crate) fetch_epoch: i32,
    pub(crate) share_epoch: i32,
    pub(crate) now_ms: i64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct Member {
    /// What the client chooses: the instance ID, or the member ID of the newer protocols.
    pub(crate) name: String,
    /// From the broker. Empty before the first response.
    pub(crate) id: String,
    /// The generation or the member epoch.
    pub(crate) epoch: Option<i32>,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Call<'a> {
    pub(crate) step: Step,
    pub(crate) version: i16,
    pub(crate) inflations: &'a [Inflation],
}

pub(crate) struct Response {
    api: ApiKey,
    version: i16,
    body: Bytes,
}

impl Client {
    pub(crate) fn new(state: ClientState, patience: Duration) -> Self {
        Self { state, patience, connection: None }
    }

    /// `None` if the request cannot be encoded, or has no response in time.
    pub(crate) fn send(&mut self, testbed: &mut Testbed, call: Call<'_>) -> Option<Response> {
        match call.step.sender {
            Sender::Restarted => self.state.member.id.clear(),
            Sender::Delayed => testbed.wait(Duration::from_millis(SEGMENT_MS + 1)),
            Sender::Client | Sender::Leaving | Sender::Peer => {}
        }
        self.state.now_ms = testbed.now().as_millis() as i64;
        let frame = call.frame(&self.state)?;
        let mut connection =
            self.connection.take().unwrap_or_else(|| testbed.log_in(self.state.user.name));
        let api = call.step.api;
        let Some(body) = testbed.exchange(&mut connection, &frame, self.patience) else {
            testbed.abandon(connection);
            return None;
        };
        self.connection = Some(connection);
        let response = Response { api, version: call.version, body };
        self.state.on_response(call.step.sender, &response);
        Some(response)
    }

    pub(crate) fn leave(self, testbed: &mut Testbed) {
        self.connection.into_iter().for_each(|connection| testbed.abandon(connection));
    }
}

impl ClientState {
    /// Clients with the same number are in the same group, and have the same transactional ID.
    pub(crate) fn new(user: User, script: Script, number: usize) -> Self {
        Self {
            user,
            script,
            number,
            name: format!("{}{number}", user.name),
            member: Member { name: "client".to_owned(), ..Member::default() },
            peer: Member { name: "peer".to_owned(), ..Member::default() },
            producer_id: -1,
            producer_epoch: -1,
            sequence: 0,
            fetch_session_id: 0,
            fetch_epoch: 0,
            share_epoch: 0,
            now_ms: 0,
        }
    }

    /// A new client whose number is higher by `distance`.
    pub(crate) fn with_name(&self, distance: usize) -> Self {
        Self::new(self.user, self.script, self.number + distance)
    }

    pub(crate) fn with_member(&self, number: usize) -> Self {
        let member = Member { name: format!("client{number}"), ..Member::default() };
        Self { member, ..self.clone() }
    }

    pub(crate) fn member(&self, sender: Sender) -> &Member {
        if sender == Sender::Peer { &self.peer } else { &self.member }
    }

    pub(crate) fn topic(&self) -> &'static str {
        self.user.topic(self.script.is_compacted).name
    }

    pub(crate) fn topic_id(&self) -> TopicId {
        self.user.topic(self.script.is_compacted).id
    }

    fn on_response(&mut self, sender: Sender, response: &Response) -> Option<()> {
        let member = if sender == Sender::Peer { &mut self.peer } else { &mut self.member };
        let body = response.body.clone();
        let version = response.version;
        match response.api {
            ApiKey::JoinGroup => {
                let joined: JoinGroupResponse = decode_body(body, version).ok()?;
                member.id = joined.member_id;
                member.epoch = (joined.error_code == 0).then_some(joined.generation_id);
            }
            ApiKey::ConsumerGroupHeartbeat => {
                let joined: ConsumerGroupHeartbeatResponse = decode_body(body, version).ok()?;
                member.id = joined.member_id?;
                member.epoch = (joined.error_code == 0).then_some(joined.member_epoch);
            }
            ApiKey::ShareGroupHeartbeat => {
                let joined: ShareGroupHeartbeatResponse = decode_body(body, version).ok()?;
                member.id = joined.member_id?;
                member.epoch = (joined.error_code == 0).then_some(joined.member_epoch);
            }
            ApiKey::InitProducerId => {
                let started: InitProducerIdResponse = decode_body(body, version).ok()?;
                self.producer_id = started.producer_id;
                self.producer_epoch = started.producer_epoch;
                self.sequence = 0;
            }
            ApiKey::EndTxn => {
                let ended: EndTxnResponse = decode_body(body, version).ok()?;
                self.producer_epoch = self.producer_epoch.max(ended.producer_epoch);
            }
            ApiKey::Fetch => {
                let fetched: FetchResponse = decode_body(body, version).ok()?;
                self.fetch_session_id = fetched.session_id;
                self.fetch_epoch += i32::from(fetched.session_id != 0);
            }
            ApiKey::Produce => self.sequence += 1,
            ApiKey::ShareFetch | ApiKey::ShareAcknowledge => self.share_epoch += 1,
            _ => {}
        }
        Some(())
    }
}

impl<'a> Call<'a> {
    /// Uses the newest version.
    pub(crate) fn new(step: Step, inflations: &'a [Inflation]) -> Self {
        Self { step, version: step.api.announced().max_version, inflations }
    }

    /// `None` if the version cannot express the request.
    pub(crate) fn frame(self, client: &ClientState) -> Option<Bytes> {
        generate(self.step.api, self.version, &mut Values::new(self.step, client, self.inflations))
    }

    /// The fields of the request in any version.
    pub(crate) fn fields(self, client: &ClientState) -> Vec<(FieldName, FieldType)> {
        let mut values = Values::new(self.step, client, self.inflations);
        values.visited = Some(Vec::new());
        generate(self.step.api, self.version, &mut values);
        values.visited.unwrap()
    }
}

impl Response {
    pub(crate) fn describe(&self) -> String {
        describe(self.api, self.version, self.body.clone())
    }

    /// The first error code at any depth.
    pub(crate) fn error_code(&self) -> Option<i16> {
        let text = self.describe();
        let fields = text.split("error_code: ").skip(1);
        let mut codes = fields.filter_map(|rest| rest.split([',', ' ']).next()?.parse().ok());
        codes.find(|code| *code != 0)
    }
}

fn generate_as<R: Request>(version: i16, values: &mut Values<'_>) -> Option<Bytes> {
    let client_id = values.string(("Header", "client_id"));
    let header = RequestHeader {
        api_key: R::API.code(),
        api_version: version,
        correlation_id: 1,
        client_id,
    };
    encode_request(&header, &R::generate(("", ""), values)?).ok()?.to_bytes().ok()
}
