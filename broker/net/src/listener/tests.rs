//! A server on loopback with a service that echoes.

use std::io::{Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;

use tokio::sync::oneshot;
use varve_protocol::wire::FramePiece;
use varve_runtime::clock;
use varve_runtime::metrics::Metrics;

use super::*;

/// How long a client is muted after a request whose first byte is 4.
const MUTE: Duration = Duration::from_millis(300);

/// Responds to a frame with the frame itself. The first byte selects an exception: 1 responds
/// later, 2 never, 3 closes the connection, 4 mutes the client.
struct Echo;

impl Service for Echo {
    type State = ();

    fn open(&self, _: &Peer, _: PeerCertificate) {}

    fn call(&self, _: &Peer, (): &mut (), frame: Bytes) -> Handled {
        let response = echo(&frame);
        match frame[0] {
            0 => Handled::Ready(response),
            1 => Handled::Later(Box::pin(async move {
                tokio::task::yield_now().await;
                Some(response.into())
            })),
            4 => Handled::Later(Box::pin(
                async move { Some(Response { frame: response, mute: MUTE }) },
            )),
            2 => Handled::NoResponse,
            _ => Handled::Close("three".to_owned()),
        }
    }
}

/// Moves connections to another runtime. The first byte of a response is 1 if that runtime has
/// handled the request.
struct Moving(tokio::runtime::Handle);

impl Service for Moving {
    type State = ();

    fn open(&self, _: &Peer, _: PeerCertificate) {}

    fn next_executor(&self, (): &()) -> Option<Arc<dyn varve_runtime::Executor>> {
        let _entered = self.0.enter();
        Some(varve_runtime::spawn::executor())
    }

    fn call(&self, _: &Peer, (): &mut (), frame: Bytes) -> Handled {
        let mut response = frame.to_vec();
        response[0] = u8::from(tokio::runtime::Handle::current().id() == self.0.id());
        Handled::Later(Box::pin(async move { Some(echo(&response.into()).into()) }))
    }
}

/// Like [`Echo`], but responds to an abandoned request with `frame(9, 1)`.
struct Abandoning;

impl Service for Abandoning {
    type State = bool;

    fn open(&self, _: &Peer, _: PeerCertificate) -> bool {
        false
    }

    fn on_abandoned(&self, is_abandoned: &mut bool) {
        *is_abandoned = true;
    }

    fn call(&self, peer: &Peer, is_abandoned: &mut bool, frame: Bytes) -> Handled {
        if std::mem::take(is_abandoned) {
            Handled::Ready(echo(&Bytes::from_static(&[9])))
        } else {
            Echo.call(peer, &mut (), frame)
        }
    }
}

fn echo(frame: &Bytes) -> EncodedFrame {
    let mut bytes = (frame.len() as u32).to_be_bytes().to_vec();
    bytes.extend_from_slice(frame);
    EncodedFrame { len: bytes.len(), pieces: vec![FramePiece::Bytes(bytes.into())] }
}

fn admission() -> Admission {
    Admission::new(8, 3, varve_runtime::turns::Turns::new(1))
}

fn limits() -> ServerLimits {
    ServerLimits {
        frame_bytes_max: 1 << 20,
        frame_bytes_min: 1,
        requests_max: 4,
        connection_bytes_max: 1 << 20,
        reserved_at_once: 64 << 10,
        closes_slow_peers: true,
        idle: Duration::from_secs(10),
        transfer: Duration::from_millis(200),
    }
}

/// Runs `client` against a server, each on its own thread.
fn with_server(
    limits: ServerLimits,
    client: impl FnOnce(SocketAddr) + Send + 'static,
) -> Arc<Metrics> {
    let memory = memory(2 * limits.frame_bytes_max as u64, limits.frame_bytes_max as u64);
    let metrics = with_service(Echo, limits, memory.clone(), client);
    assert_eq!((memory.requests.held_bytes(), memory.responses.held_bytes()), (0, 0));
    metrics
}

fn memory(request_bytes: u64, response_bytes: u64) -> ServerMemory {
    ServerMemory {
        requests: MemoryBudget::new(request_bytes),
        decoded: MemoryBudget::unlimited(),
        responses: MemoryBudget::new(response_bytes),
        remote_records: MemoryBudget::unlimited(),
        windows: Budget::new(u64::MAX),
    }
}

fn with_service(
    service: impl Service,
    limits: ServerLimits,
    memory: ServerMemory,
    client: impl FnOnce(SocketAddr) + Send + 'static,
) -> Arc<Metrics> {
    with_listener(|listener| listener, service, limits, memory, client)
}

fn with_listener(
    configure: impl FnOnce(Listener) -> Listener,
    service: impl Service,
    limits: ServerLimits,
    memory: ServerMemory,
    client: impl FnOnce(SocketAddr) + Send + 'static,
) -> Arc<Metrics> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let metrics = Arc::new(Metrics::new());
    let served = Arc::clone(&metrics.connections);
    runtime.block_on(async move {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (done, is_done) = oneshot::channel::<()>();
        let client = std::thread::Builder::new().spawn(move || {
            client(address);
            drop(done);
        });
        let shutdown = async { drop(is_done.await) };
        serve(
            configure(Listener::new(Box::new(listener))),
            service,
            ServeOptions {
                admission: admission(),
                limits,
                memory,
                metrics: served,
                shutdown_max: Duration::from_secs(5),
            },
            shutdown,
        )
        .await
        .unwrap();
        client.unwrap().join().unwrap();
    });
    metrics
}

fn connect(address: impl ToSocketAddrs) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    stream
}

fn frame(kind: u8, length: usize) -> Vec<u8> {
    let mut bytes = (length as u32).to_be_bytes().to_vec();
    bytes.extend((0..length).map(|index| if index == 0 { kind } else { index as u8 }));
    bytes
}

#[track_caller]
fn expect(stream: &mut TcpStream, expected: &[u8]) {
    let mut response = vec![0; expected.len()];
    stream.read_exact(&mut response).unwrap();
    assert!(response == expected, "another response than the {} bytes expected", expected.len());
}

#[track_caller]
fn expect_closed(stream: &mut TcpStream) {
    match stream.read(&mut [0; 1]) {
        Ok(count) => assert_eq!(count, 0),
        Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::ConnectionReset),
    }
}

#[test]
fn responses_come_in_the_order_of_the_requests() {
    with_server(limits(), |address| {
        let mut stream = connect(address);
        let frames = [frame(1, 100), frame(0, 8), frame(2, 50), frame(1, 300_000), frame(0, 9)];
        for frame in &frames {
            stream.write_all(frame).unwrap();
        }
        for index in [0, 1, 3, 4] {
            expect(&mut stream, &frames[index]);
        }
    });
}

/// Regression: only the first request was abandoned, so the records of the second one passed it.
#[test]
fn all_requests_behind_an_abandoned_one_are_abandoned() {
    with_service(Abandoning, limits(), memory(2 << 20, 1 << 20), |address| {
        let mut stream = connect(address);
        let throttled = frame(4, 20);
        stream.write_all(&throttled).unwrap();
        expect(&mut stream, &throttled);
        stream.write_all(&frame(0, 8).repeat(2)).unwrap();
        stream.shutdown(std::net::Shutdown::Write).unwrap();
        expect(&mut stream, &frame(9, 1).repeat(2));
    });
}

#[test]
fn throttled_connection_is_muted_after_its_response() {
    with_server(limits(), |address| {
        let mut stream = connect(address);
        let throttled = frame(4, 20);
        let next = frame(0, 8);
        let began = clock::now();
        stream.write_all(&throttled).unwrap();
        expect(&mut stream, &throttled);
        assert!(began.elapsed() < MUTE, "the response itself is not delayed (KIP-219)");
        stream.write_all(&next).unwrap();
        expect(&mut stream, &next);
        assert!(began.elapsed() >= MUTE);
    });
}

#[test]
fn a_request_may_arrive_byte_by_byte() {
    with_server(limits(), |address| {
        let mut stream = connect(address);
        stream.set_nodelay(true).unwrap();
        let frame = frame(0, 40);
        for byte in &frame {
            stream.write_all(&[*byte]).unwrap();
        }
        expect(&mut stream, &frame);
    });
}

#[test]
#[expect(clippy::disallowed_methods, reason = "tests the metrics")]
fn sizes_out_of_bounds_close_the_connection() {
    for size in [-1, 0, 7, (1 << 20) + 1, i32::MAX, i32::from_be_bytes(*b"GET ")] {
        let metrics = with_server(limits(), move |address| {
            let mut stream = connect(address);
            stream.write_all(&size.to_be_bytes()).unwrap();
            expect_closed(&mut stream);
        });
        assert_eq!(metrics.connections.of(TransportKind::Tcp).open.value(), 0);
    }
}

#[test]
fn a_stalled_request_closes_the_connection() {
    with_server(limits(), |address| {
        let mut stream = connect(address);
        stream.write_all(&frame(0, 1000)[..500]).unwrap();
        expect_closed(&mut stream);
    });
}

/// Regression: the server reserved memory for a whole request as soon as its first bytes had
/// arrived. Two connections that announced large requests and then sent nothing blocked all others
/// until they timed out.
#[test]
fn requests_that_only_announce_their_size_take_no_memory() {
    let limits = ServerLimits { transfer: Duration::from_secs(60), ..limits() };
    with_server(limits, |address| {
        let silent = [connect(address), connect(address)].map(|mut stream| {
            stream.write_all(&frame(0, 1 << 20)[..100_000]).unwrap();
            stream
        });
        let mut stream = connect(address);
        for _ in 0..3 {
            let frame = frame(1, 1 << 20);
            stream.write_all(&frame).unwrap();
            expect(&mut stream, &frame);
        }
        drop(silent);
    });
}

/// The pause of a slow client between two parts of a message.
fn pause() {
    std::thread::sleep(Duration::from_millis(20));
}

/// Regression: a slow client was disconnected after `limits.request_transfer_ms`, although it made
/// progress.
#[test]
fn a_slow_and_steady_client_is_served() {
    let transfer = Duration::from_millis(500);
    let limits = ServerLimits { frame_bytes_max: 16 << 20, transfer, ..limits() };
    with_server(limits, |address| {
        let frame = frame(0, 16 << 20);
        let mut stream = connect(address);
        let (slow, rest) = frame.split_at(40 * 100);
        for piece in slow.chunks(100) {
            stream.write_all(piece).unwrap();
            pause();
        }
        stream.write_all(rest).unwrap();
        // The response is larger than the buffers of both sockets.
        for piece in frame.chunks(256 << 10) {
            expect(&mut stream, piece);
            pause();
        }
    });
}

/// A client that reads a response slowly is disconnected once other requests wait for memory.
#[test]
fn unread_responses_are_dropped_when_memory_is_short() {
    let limits =
        ServerLimits { frame_bytes_max: 16 << 20, transfer: Duration::from_secs(60), ..limits() };
    let memory = memory(64 << 20, 16 << 20);
    let metrics = with_service(Echo, limits, memory, |address| {
        let mut silent = connect(address);
        silent.write_all(&frame(1, 16 << 20)).unwrap();
        // The first byte of the response has arrived, so the response holds the whole budget.
        expect(&mut silent, &frame(1, 16 << 20)[..1]);
        let mut stream = connect(address);
        stream.write_all(&frame(1, 100)).unwrap();
        expect(&mut stream, &frame(1, 100));
    });
    let mut out = varve_runtime::metrics::Exposition::default();
    metrics.write(&mut out);
    let text = out.into_text();
    assert!(text.contains("varve_connections_rejected_total{reason=\"too_slow\"} 1"), "{text}");
}

/// Regression: a pause closed a connection, although that freed no memory.
#[test]
fn a_slow_client_that_holds_no_memory_stays_connected() {
    let limits = ServerLimits { transfer: Duration::from_secs(60), ..limits() };
    let budget = MemoryBudget::new(1);
    let memory = ServerMemory { responses: budget.clone(), ..memory(64 << 20, 1) };
    let _held = budget.hold(1);
    let mut waiting = Box::pin(budget.room());
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(waiting.as_mut().poll(&mut context).is_pending());
    with_service(Echo, limits, memory, |address| {
        let mut stream = connect(address);
        stream.set_write_timeout(Some(Duration::from_secs(4))).unwrap();
        let frame = frame(0, 1_000);
        let error = std::iter::repeat_with(|| stream.write_all(&frame)).find_map(Result::err);
        assert_eq!(error.unwrap().kind(), std::io::ErrorKind::WouldBlock);
    });
}

/// Regression: a few clients that read slowly, but steadily, kept all memory for records from the bucket.
#[test]
fn slow_responses_are_dropped_while_reads_of_the_bucket_wait() {
    let limits =
        ServerLimits { frame_bytes_max: 32 << 20, transfer: Duration::from_secs(60), ..limits() };
    let budget = MemoryBudget::new(1);
    let memory = ServerMemory { remote_records: budget.clone(), ..memory(64 << 20, 64 << 20) };
    let _held = budget.hold(1);
    let mut waiting = Box::pin(budget.room());
    let mut context = std::task::Context::from_waker(std::task::Waker::noop());
    assert!(waiting.as_mut().poll(&mut context).is_pending());
    with_service(Echo, limits, memory, |address| {
        let mut stream = connect(address);
        stream.write_all(&frame(1, 32 << 20)).unwrap();
        // All pieces would take ten seconds.
        let pieces = (0..512).take_while(|_| {
            pause();
            stream.read_exact(&mut vec![0; 64 << 10]).is_ok()
        });
        assert!(pieces.count() < 512);
    });
}

/// Regression: the unread responses of one user delayed the logins of all others.
#[test]
fn a_login_does_not_wait_for_the_memory_for_responses() {
    struct BeforeLogin;

    impl Service for BeforeLogin {
        type State = ();

        fn open(&self, _: &Peer, _: PeerCertificate) {}

        fn owner(&self, _: &Peer, (): &()) -> Option<Owner> {
            None
        }

        fn call(&self, peer: &Peer, (): &mut (), frame: Bytes) -> Handled {
            Echo.call(peer, &mut (), frame)
        }
    }

    let memory = memory(1 << 20, 1 << 20);
    let _unread = memory.responses.hold(2 << 20);
    with_service(BeforeLogin, limits(), memory, |address| {
        let mut stream = connect(address);
        stream.write_all(&frame(1, 100)).unwrap();
        expect(&mut stream, &frame(1, 100));
    });
}

#[test]
fn connections_beyond_the_limit_are_rejected() {
    with_server(ServerLimits { idle: Duration::from_secs(3_600), ..limits() }, |address| {
        let mut held: Vec<TcpStream> = (0..3).map(|_| connect(address)).collect();
        for stream in &mut held {
            stream.write_all(&frame(0, 8)).unwrap();
            expect(stream, &frame(0, 8));
        }
        expect_closed(&mut connect(address));
    });
}

#[test]
fn a_rejected_request_gets_its_response_after_earlier_ones() {
    with_server(limits(), |address| {
        let mut stream = connect(address);
        stream.write_all(&frame(1, 100)).unwrap();
        stream.write_all(&frame(3, 100)).unwrap();
        expect(&mut stream, &frame(1, 100));
        expect_closed(&mut stream);
    });
}

/// The certificate files are read on the threads that read records.
#[test]
fn connections_are_accepted_while_the_disk_hangs() {
    let folder = tempfile::tempdir().unwrap();
    let files = TlsFiles {
        cert: folder.path().join("cert.pem"),
        key: folder.path().join("key.pem"),
        ca: None,
        crl: None,
        is_certificate_optional: false,
    };
    let key = rcgen::KeyPair::generate().unwrap();
    let certificate = rcgen::CertificateParams::default().self_signed(&key).unwrap();
    std::fs::write(&files.cert, certificate.pem()).unwrap();
    std::fs::write(&files.key, key.serialize_pem()).unwrap();
    let tls = Arc::new(Tls::open(files).unwrap());

    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.enable_all().max_blocking_threads(1).build().unwrap();
    let (disk_works, is_disk_working) = std::sync::mpsc::channel::<()>();
    runtime.spawn_blocking(move || {
        let _ = is_disk_working.recv();
    });
    runtime.block_on(async move {
        let tcp = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = tcp.local_addr().unwrap();
        let (done, is_done) = oneshot::channel::<()>();
        let client = std::thread::Builder::new().spawn(move || {
            let _ends_with_the_client = (done, disk_works);
            // The first check of the files begins before this.
            std::thread::sleep(Duration::from_millis(100));
            let mut stream = connect(address);
            stream.write_all(&frame(0, 100)).unwrap();
            expect(&mut stream, &frame(0, 100));
        });
        let memory = memory(1 << 20, 1 << 20);
        let listener = Listener::new(Box::new(tcp)).with_tls(tls, true);
        let metrics = Arc::default();
        let shutdown_max = Duration::from_secs(5);
        let options = ServeOptions {
            admission: admission(),
            limits: limits(),
            memory,
            metrics,
            shutdown_max,
        };
        let shutdown = async { drop(is_done.await) };
        serve(listener, Echo, options, shutdown).await.unwrap();
        client.unwrap().join().unwrap();
    });
}

/// Runs `client` against a service that moves each connection to another runtime.
fn with_moving_service(
    configure: impl FnOnce(Listener) -> Listener,
    client: impl FnOnce(SocketAddr) + Send + 'static,
) {
    let mut other = tokio::runtime::Builder::new_multi_thread();
    let other = other.worker_threads(1).enable_all().build().unwrap();
    let service = Moving(other.handle().clone());
    with_listener(configure, service, limits(), memory(1 << 20, 1 << 20), client);
}

fn expect_move_after_first_request(mut stream: impl Read + Write) {
    for is_moved in [0, 1, 1] {
        // The second frame is larger than the first buffer of a connection.
        for length in [100, 100_000] {
            stream.write_all(&frame(9, length)).unwrap();
            let mut response = vec![0; 4 + length];
            stream.read_exact(&mut response).unwrap();
            let expected = if length == 100 { is_moved } else { 1 };
            assert_eq!(response, frame(expected, length));
        }
    }
}

#[test]
fn a_connection_continues_on_the_runtime_that_the_service_chooses() {
    with_moving_service(
        |listener| listener,
        |address| expect_move_after_first_request(connect(address)),
    );
}

#[test]
fn a_connection_with_tls_moves_too() {
    let issued = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), issued.cert.pem() + &issued.signing_key.serialize_pem()).unwrap();
    let cert = file.path().to_owned();
    let files =
        TlsFiles { key: cert.clone(), cert, ca: None, crl: None, is_certificate_optional: false };
    let tls = Arc::new(Tls::open(files).unwrap());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(issued.cert.der().clone()).unwrap();
    let config = rustls::ClientConfig::builder_with_provider(crate::crypto::provider());
    let config = config.with_safe_default_protocol_versions().unwrap();
    let config = config.with_root_certificates(roots).with_no_client_auth();
    let session = rustls::ClientConnection::new(config.into(), "localhost".try_into().unwrap());
    with_moving_service(
        |listener| listener.with_tls(tls, false),
        |address| {
            let stream = rustls::StreamOwned::new(session.unwrap(), connect(address));
            expect_move_after_first_request(stream);
        },
    );
}

/// Regression: each connection took its number in its own task, so an abandoned connection could
/// seem newer than its replacement.
#[test]
fn connections_are_numbered_in_the_order_of_accept() {
    /// Delays the first connection. Responds with the number of the connection.
    struct Numbers(parking_lot::Mutex<Duration>);

    impl Service for Numbers {
        type State = ();

        fn connection_delay(&self, _: IpAddr) -> Option<Duration> {
            Some(std::mem::take(&mut *self.0.lock()))
        }

        fn open(&self, _: &Peer, _: PeerCertificate) {}

        fn call(&self, peer: &Peer, (): &mut (), _: Bytes) -> Handled {
            Handled::Ready(echo(&Bytes::from(vec![u8::try_from(peer.order.number).unwrap()])))
        }
    }

    let service = Numbers(parking_lot::Mutex::new(Duration::from_millis(200)));
    with_service(service, limits(), memory(2 << 20, 1 << 20), |address| {
        let older = connect(address);
        let newer = connect(address);
        for (mut stream, number) in [(newer, 2), (older, 1)] {
            stream.write_all(&frame(0, 8)).unwrap();
            expect(&mut stream, &frame(number, 1));
        }
    });
}

/// Regression: clients of a broker with a hung disk waited for the whole time limit of its shutdown.
#[tokio::test]
async fn a_suspension_closes_connections_during_a_shutdown() {
    /// Reports each request, and never responds to it.
    struct Hung(Arc<tokio::sync::Notify>);

    impl Service for Hung {
        type State = ();

        fn open(&self, _: &Peer, _: PeerCertificate) {}

        fn call(&self, _: &Peer, (): &mut (), _: Bytes) -> Handled {
            self.0.notify_one();
            Handled::Later(Box::pin(std::future::pending()))
        }
    }

    let tcp = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut stream = connect(tcp.local_addr().unwrap());
    stream.write_all(&frame(0, 100)).unwrap();
    let (suspend, suspended) = tokio::sync::watch::channel(false);
    let called = Arc::new(tokio::sync::Notify::new());
    let service = Hung(Arc::clone(&called));
    let shutdown = async {
        called.notified().await;
        suspend.send_replace(true);
    };
    let memory = memory(1 << 20, 1 << 20);
    let metrics = Arc::default();
    let options = ServeOptions {
        admission: admission(),
        limits: limits(),
        memory,
        metrics,
        shutdown_max: Duration::from_secs(60),
    };
    let served =
        serve(Listener::new(Box::new(tcp)).with_suspension(suspended), service, options, shutdown);
    tokio::time::timeout(Duration::from_secs(10), served).await.unwrap().unwrap();
}
