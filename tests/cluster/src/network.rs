//! The connections between machines, and those of clients.
//!
//! Like TCP, a connection keeps the order of its bytes, and a stalled link delivers them later. A
//! process that ends closes its connections. A machine without power sends nothing.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};
use std::task::{Context, Poll, Waker};

use bytes::{Buf, Bytes, BytesMut};
use tokio::io::ReadBuf;

use crate::event_queue::EventQueue;
use crate::name_server::NameServer;
use crate::random::Random;
use crate::tap::{Tap, Verdict};

/// A writer waits while the reader has not taken this many bytes.
const WINDOW_BYTES: usize = 1 << 20;
/// Brokers close a connection after this time without a response to TCP's keepalive probes.
const SILENCE_US_MAX: u64 = 3_000_000;
/// The average time until held requests arrive, after their client has closed the connection.
const HELD_US: u64 = 100_000;

/// The largest write that fits into a packet.
const MTU_BYTES: usize = 1_500;

/// An endpoint of connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Node {
    /// The machine with this index.
    Machine(usize),
    /// The applications. One stalled link separates all of them from a machine.
    Clients,
    /// A client whose bytes arrive at once, whatever the state of the links.
    Direct,
}

/// One end of a connection. Side 0 has connected, side 1 has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EndId {
    connection: u64,
    side: usize,
}

impl EndId {
    fn peer(self) -> Self {
        Self { side: 1 - self.side, ..self }
    }
}

#[derive(Debug)]
enum Segment {
    Data(Bytes),
    Finish,
    Reset,
}

#[derive(Debug)]
enum Event {
    Arrive(EndId, Segment),
    /// Breaks the connections of a link that is still silent.
    CheckSilence(Node, Node),
}

#[derive(Debug)]
struct End {
    node: Node,
    received: VecDeque<Bytes>,
    /// The bytes that the peer has written and this end has not read.
    unread_bytes: usize,
    /// What reads return after the received bytes.
    closed: Option<Result<(), ErrorKind>>,
    is_dropped: bool,
    /// The arrival of the last segment.
    last_arrival_us: u64,
    /// The start of a frame that this end writes. Only with a tap.
    partial_frame: BytesMut,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl End {
    fn new(node: Node) -> Self {
        Self {
            node,
            received: VecDeque::new(),
            unread_bytes: 0,
            closed: None,
            is_dropped: false,
            last_arrival_us: 0,
            partial_frame: BytesMut::new(),
            reader: None,
            writer: None,
        }
    }
}

#[derive(Debug)]
struct Connection {
    ends: [End; 2],
    tap: Option<Box<dyn Tap>>,
    /// The requests since a [`Verdict::Hold`].
    held: Vec<Bytes>,
    /// The additional latency of a distant client, in each direction.
    distance_us: u64,
}

#[derive(Debug, Default)]
struct Port {
    pending: VecDeque<EndId>,
    acceptor: Option<Waker>,
}

/// All connections, and the names of the machines.
#[derive(Debug)]
pub(crate) struct Network {
    now_us: u64,
    latency_us: u64,
    random: Random,
    events: EventQueue<Event>,
    hosts: BTreeMap<String, usize>,
    pub(crate) name_server: NameServer,
    /// By machine and port number.
    ports: BTreeMap<(usize, u16), Port>,
    connections: BTreeMap<u64, Connection>,
    next_connection: u64,
    /// The links that deliver nothing in this direction, and since when.
    stalled: BTreeMap<(Node, Node), u64>,
    stalled_segments: Vec<(EndId, Segment)>,
    /// The links that drop large packets. A connection stalls at its first one.
    narrow: BTreeSet<(Node, Node)>,
    /// The additional latency of slow links, and when it ends.
    delayed: BTreeMap<(Node, Node), (u64, u64)>,
    /// The machines without power, and since when.
    off: BTreeMap<Node, u64>,
    /// Whether a client task was woken, and should run before time advances.
    pub(crate) has_woken_client: bool,
}

impl Network {
    pub(crate) fn new(latency_us: u64, random: Random) -> Self {
        Self {
            now_us: 0,
            latency_us,
            random,
            events: EventQueue::default(),
            hosts: BTreeMap::new(),
            name_server: NameServer::default(),
            ports: BTreeMap::new(),
            connections: BTreeMap::new(),
            next_connection: 0,
            stalled: BTreeMap::new(),
            stalled_segments: Vec::new(),
            narrow: BTreeSet::new(),
            delayed: BTreeMap::new(),
            off: BTreeMap::new(),
            has_woken_client: false,
        }
    }

    pub(crate) fn next_event_us(&self) -> Option<u64> {
        self.events.next_us()
    }

    /// Delivers what has arrived by this time.
    pub(crate) fn advance(&mut self, now_us: u64) {
        self.now_us = now_us;
        while let Some(event) = self.events.pop_due(now_us) {
            match event {
                Event::Arrive(to, segment) => self.arrive(to, segment),
                Event::CheckSilence(from, to) => self.check_silence(from, to),
            }
        }
    }

    pub(crate) fn draw_latency_us(&mut self) -> u64 {
        self.random.skewed(self.latency_us)
    }

    /// Lets a name resolve to a machine, or to none. Open connections are not affected.
    pub(crate) fn set_host(&mut self, host: &str, machine: Option<usize>) {
        match machine {
            Some(machine) => self.hosts.insert(host.to_owned(), machine),
            None => self.hosts.remove(host),
        };
    }

    pub(crate) fn resolve(&self, host: &str) -> Option<usize> {
        self.hosts.get(host).copied()
    }

    pub(crate) fn listen(&mut self, machine: usize, port: u16) -> io::Result<()> {
        match self.ports.insert((machine, port), Port::default()) {
            None => Ok(()),
            Some(_) => Err(ErrorKind::AddrInUse.into()),
        }
    }

    pub(crate) fn close_port(&mut self, machine: usize, port: u16) {
        for end in self.ports.remove(&(machine, port)).unwrap_or_default().pending {
            self.drop_end(end);
        }
    }

    pub(crate) fn poll_accept(&mut self, machine: usize, port: u16, waker: &Waker) -> Poll<EndId> {
        let Some(port) = self.ports.get_mut(&(machine, port)) else { return Poll::Pending };
        port.acceptor = Some(waker.clone());
        port.pending.pop_front().map_or(Poll::Pending, Poll::Ready)
    }

    /// Opens a connection. `None` if the machine does not respond.
    pub(crate) fn connect(
        &mut self,
        from: Node,
        machine: usize,
        port: u16,
    ) -> Option<io::Result<EndId>> {
        let to = Node::Machine(machine);
        if self.off.contains_key(&to) || self.is_stalled(from, to) || self.is_stalled(to, from) {
            return None;
        }
        let Some(port) = self.ports.get_mut(&(machine, port)) else {
            return Some(Err(ErrorKind::ConnectionRefused.into()));
        };
        let own = EndId { connection: self.next_connection, side: 0 };
        self.next_connection += 1;
        port.pending.push_back(own.peer());
        port.acceptor.take().into_iter().for_each(Waker::wake);
        let ends = [End::new(from), End::new(to)];
        let connection = Connection { ends, tap: None, held: Vec::new(), distance_us: 0 };
        self.connections.insert(own.connection, connection);
        Some(Ok(own))
    }

    pub(crate) fn set_distance(&mut self, id: EndId, distance_us: u64) {
        if let Some(connection) = self.connections.get_mut(&id.connection) {
            connection.distance_us = distance_us;
        }
    }

    pub(crate) fn set_tap(&mut self, id: EndId, tap: Box<dyn Tap>) {
        if let Some(connection) = self.connections.get_mut(&id.connection) {
            connection.tap = Some(tap);
        }
    }

    pub(crate) fn poll_read(
        &mut self,
        id: EndId,
        context: &Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let ends = &mut self.open_connection(id)?.ends;
        let end = &mut ends[id.side];
        if end.received.is_empty() {
            end.reader = Some(context.waker().clone());
            return end.closed.map_or(Poll::Pending, |closed| Poll::Ready(Ok(closed?)));
        }
        while let Some(bytes) = end.received.front_mut().filter(|_| buffer.remaining() > 0) {
            let count = bytes.len().min(buffer.remaining());
            buffer.put_slice(&bytes[..count]);
            bytes.advance(count);
            end.unread_bytes -= count;
            end.received.pop_front_if(|bytes| bytes.is_empty());
        }
        ends[1 - id.side].writer.take().into_iter().for_each(Waker::wake);
        Poll::Ready(Ok(()))
    }

    pub(crate) fn poll_write(
        &mut self,
        id: EndId,
        context: &Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let connection = self.open_connection(id)?;
        if let Some(Err(kind)) = connection.ends[id.side].closed {
            return Poll::Ready(Err(kind.into()));
        }
        if connection.ends[1 - id.side].unread_bytes >= WINDOW_BYTES {
            connection.ends[id.side].writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        if connection.tap.is_some() {
            connection.ends[id.side].partial_frame.extend_from_slice(bytes);
            self.send_frames(id)?;
        } else {
            self.send(id.peer(), Segment::Data(Bytes::copy_from_slice(bytes)));
        }
        Poll::Ready(Ok(bytes.len()))
    }

    /// Shows the complete frames that an end has written to the tap.
    fn send_frames(&mut self, id: EndId) -> io::Result<()> {
        loop {
            let Connection { ends, tap, held, .. } = self.open_connection(id)?;
            let written = &mut ends[id.side].partial_frame;
            let size = written.first_chunk().map(|size| 4 + u32::from_be_bytes(*size) as usize);
            let (Some(size), Some(tap)) = (size.filter(|size| *size <= written.len()), tap) else {
                return Ok(());
            };
            let frame = written.split_to(size).freeze();
            let verdict = match id.side {
                0 => tap.on_request(frame.slice(4..)),
                _ => tap.on_response(frame.slice(4..)),
            };
            if id.side == 0 && (verdict == Verdict::Hold || !held.is_empty()) {
                held.push(frame);
                continue;
            }
            if verdict != Verdict::Lose {
                self.send(id.peer(), Segment::Data(frame));
            }
            if matches!(verdict, Verdict::Lose | Verdict::PassAndReset) {
                self.send(id, Segment::Reset);
                self.send(id.peer(), Segment::Reset);
            }
        }
    }

    /// The owner writes no more. Held requests arrive before the end of the stream.
    pub(crate) fn finish(&mut self, id: EndId) {
        let delayed_us = self.now_us + self.random.skewed(HELD_US);
        let Ok(connection) = self.open_connection(id) else { return };
        let held = std::mem::take(&mut connection.held);
        if !held.is_empty() {
            let last_arrival_us = &mut connection.ends[1].last_arrival_us;
            *last_arrival_us = delayed_us.max(*last_arrival_us);
        }
        for frame in held.into_iter().filter(|_| id.side == 0) {
            self.send(id.peer(), Segment::Data(frame));
        }
        self.send(id.peer(), Segment::Finish);
    }

    /// The owner has closed its end.
    pub(crate) fn drop_end(&mut self, id: EndId) {
        self.finish(id);
        self.forget_end(id);
    }

    fn forget_end(&mut self, id: EndId) {
        let Some(connection) = self.connections.get_mut(&id.connection) else { return };
        connection.ends[id.side].is_dropped = true;
        if connection.ends.iter().all(|end| end.is_dropped) {
            self.connections.remove(&id.connection);
        }
    }

    fn open_connection(&mut self, id: EndId) -> io::Result<&mut Connection> {
        let connection = self.connections.get_mut(&id.connection);
        let open = connection.filter(|connection| !connection.ends[id.side].is_dropped);
        open.ok_or_else(|| ErrorKind::NotConnected.into())
    }

    fn send(&mut self, to: EndId, segment: Segment) {
        if let (Segment::Data(bytes), Some(connection)) =
            (&segment, self.connections.get_mut(&to.connection))
        {
            connection.ends[to.side].unread_bytes += bytes.len();
        }
        self.route(to, segment);
    }

    fn route(&mut self, to: EndId, segment: Segment) {
        let Some(link) = self.link(to) else { return };
        if link.0 == Node::Direct || link.1 == Node::Direct {
            return self.arrive(to, segment);
        }
        let is_large = matches!(&segment, Segment::Data(bytes) if bytes.len() > MTU_BYTES);
        let is_dropped = self.narrow.contains(&link)
            && (is_large || self.stalled_segments.iter().any(|(end, _)| *end == to));
        if is_dropped || self.stalled.contains_key(&link) {
            return self.stalled_segments.push((to, segment));
        }
        let delayed = self.delayed.get(&link).filter(|(_, until_us)| *until_us > self.now_us);
        let delay_us = delayed.map_or(0, |(delay_us, _)| *delay_us);
        let at_us = self.now_us + delay_us + self.draw_latency_us();
        let connection = self.connections.get_mut(&to.connection).expect("it has a link");
        let end = &mut connection.ends[to.side];
        end.last_arrival_us = (at_us + connection.distance_us).max(end.last_arrival_us);
        self.events.push(end.last_arrival_us, Event::Arrive(to, segment));
    }

    /// The sender and the receiver of what is sent to an end.
    fn link(&self, to: EndId) -> Option<(Node, Node)> {
        let ends = &self.connections.get(&to.connection)?.ends;
        Some((ends[1 - to.side].node, ends[to.side].node))
    }

    fn arrive(&mut self, to: EndId, segment: Segment) {
        let Some(connection) = self.connections.get_mut(&to.connection) else { return };
        let end = &mut connection.ends[to.side];
        if end.is_dropped {
            if matches!(segment, Segment::Data(_)) && !self.off.contains_key(&end.node) {
                self.route(to.peer(), Segment::Reset);
            }
            return;
        }
        match segment {
            Segment::Data(bytes) if end.closed.is_none() => end.received.push_back(bytes),
            Segment::Data(_) => {}
            Segment::Finish => end.closed = end.closed.or(Some(Ok(()))),
            Segment::Reset => end.closed = Some(Err(ErrorKind::ConnectionReset)),
        }
        self.has_woken_client |= end.node == Node::Clients;
        end.reader.take().into_iter().chain(end.writer.take()).for_each(Waker::wake);
    }

    /// The ends on `node` of all connections, with the nodes of their peers.
    fn ends_on(&self, node: Node) -> Vec<(EndId, Node)> {
        let all = self.connections.iter().flat_map(|(connection, Connection { ends, .. })| {
            let sides = (0..2).filter(move |side| ends[*side].node == node);
            sides.map(|side| (EndId { connection: *connection, side }, ends[1 - side].node))
        });
        all.collect()
    }

    /// Call this before the process ends, so that it closes no connection.
    pub(crate) fn cut_power(&mut self, machine: usize) {
        let node = Node::Machine(machine);
        self.off.insert(node, self.now_us);
        let mut peers = BTreeSet::new();
        for (end, peer) in self.ends_on(node) {
            self.stalled_segments.retain(|(to, _)| to.connection != end.connection);
            self.forget_end(end);
            peers.insert(peer);
        }
        for peer in peers {
            self.events.push(self.now_us + SILENCE_US_MAX, Event::CheckSilence(node, peer));
        }
    }

    /// The machine resets the connections that it had before it lost its power.
    pub(crate) fn restore_power(&mut self, machine: usize) {
        let node = Node::Machine(machine);
        if self.off.remove(&node).is_some() {
            for (end, _) in self.ends_on(node) {
                self.route(end.peer(), Segment::Reset);
            }
        }
    }

    /// Breaks all connections between two nodes, at both ends.
    pub(crate) fn reset(&mut self, one: Node, other: Node) {
        for (end, _) in self.ends_on(one).into_iter().filter(|(_, peer)| *peer == other) {
            self.arrive(end, Segment::Reset);
            self.arrive(end.peer(), Segment::Reset);
        }
    }

    fn check_silence(&mut self, from: Node, to: Node) {
        let since_us = self.stalled.get(&(from, to)).into_iter().chain(self.off.get(&from)).min();
        let is_silent = since_us.is_some_and(|since_us| since_us + SILENCE_US_MAX <= self.now_us);
        if is_silent && matches!((from, to), (Node::Machine(_), Node::Machine(_))) {
            self.reset(from, to);
        }
    }

    pub(crate) fn stall(&mut self, from: Node, to: Node) {
        self.stalled.entry((from, to)).or_insert(self.now_us);
        self.events.push(self.now_us + SILENCE_US_MAX, Event::CheckSilence(from, to));
    }

    pub(crate) fn drop_large_packets(&mut self, from: Node, to: Node) {
        self.narrow.insert((from, to));
    }

    pub(crate) fn delay(&mut self, link: (Node, Node), delay_us: u64, until_us: u64) {
        self.delayed.insert(link, (delay_us, until_us));
    }

    pub(crate) fn is_stalled(&self, from: Node, to: Node) -> bool {
        self.stalled.contains_key(&(from, to))
    }

    pub(crate) fn stalled_links(&self) -> Vec<(Node, Node)> {
        self.stalled.keys().chain(&self.narrow).copied().collect()
    }

    pub(crate) fn flow(&mut self, from: Node, to: Node) {
        self.stalled.remove(&(from, to));
        self.narrow.remove(&(from, to));
        for (to, segment) in std::mem::take(&mut self.stalled_segments) {
            self.route(to, segment);
        }
    }
}
