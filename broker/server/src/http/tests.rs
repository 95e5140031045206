use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use parking_lot::Mutex;
use varve_controller::overview::{BrokerOverview, ClusterOverview, PartitionOverview};
use varve_partition::shard::FollowerLag;
use varve_protocol::condition::Condition;
use varve_protocol::vocabulary::MonotonicMs;
use varve_runtime::BoxFuture;
use varve_runtime::metrics::{Exposition, Kind, Metrics};
use varve_runtime::vitals::Vitals;

use super::*;

#[derive(Default)]
struct Node {
    metrics: Metrics,
    vitals: Vitals,
    health: Health,
    now_ms: AtomicI64,
    is_fenced: AtomicBool,
    /// Makes a scrape signal that it has begun, then wait until the other sender is dropped.
    slow_scrape: Mutex<Option<(mpsc::Sender<()>, mpsc::Receiver<()>)>>,
}

impl MonitoredBroker for Node {
    fn metrics(&self) -> &Metrics {
        &self.metrics
    }
    fn admit(&self, _: Visitor) -> BoxFuture<Result<Viewer, Rejection>> {
        Box::pin(std::future::ready(Ok(Viewer::default())))
    }
    fn health(&self) -> &Health {
        &self.health
    }
    fn vitals(&self) -> &Vitals {
        &self.vitals
    }
    fn now(&self) -> MonotonicMs {
        MonotonicMs(self.now_ms.load(Ordering::Relaxed))
    }
    fn fenced(&self) -> Option<&'static str> {
        self.is_fenced.load(Ordering::Relaxed).then_some("fenced for a test")
    }
    fn overview(&self) -> Option<ClusterOverview> {
        let broker = |id| BrokerOverview { id, ..Default::default() };
        Some(ClusterOverview {
            controller: Some(1),
            brokers: vec![broker(1), broker(2)],
            partitions: vec![PartitionOverview {
                topic: "t".to_owned(),
                leader: Some(1),
                replicas: vec![1, 2],
                isr: vec![1],
                min_insync_replicas: 1,
                ..Default::default()
            }],
            ..ClusterOverview::default()
        })
    }
    fn conditions(&self, broker: &BrokerOverview) -> BoxFuture<Vec<Condition>> {
        let condition = (broker.id == 2).then_some(Condition::UnreadableLogs { count: 1 });
        Box::pin(std::future::ready(Vec::from_iter(condition)))
    }
    fn broker(&self) -> Option<Arc<crate::broker::Broker>> {
        None
    }
    fn follower_lags(&self, _: Detail) -> BoxFuture<Vec<FollowerLag>> {
        Box::pin(std::future::ready(Vec::new()))
    }
    fn write_gauges(&self, detail: Detail, _: Vec<FollowerLag>, out: &mut Exposition) {
        if let Some((begun, released)) = self.slow_scrape.lock().take() {
            begun.send(()).expect("the test waits for it");
            released.recv().expect_err("nothing is sent");
        }
        if detail == Detail::Partitions {
            out.one("varve_partition_high_watermark", Kind::Gauge, "x", 7.0);
        }
    }
}

fn ask(address: SocketAddr, path: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).expect("the port is open");
    stream.set_read_timeout(Some(Duration::from_secs(10))).expect("a time that is not zero");
    let request = format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).expect("sent");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    let status = response.split(' ').nth(1).expect("a status").parse().expect("a number");
    (status, response.split_once("\r\n\r\n").expect("a body").1.to_owned())
}

/// Serves `node` while `test` runs.
fn with_port(node: &Arc<Node>, test: impl FnOnce(SocketAddr)) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("bound");
    let address = listener.local_addr().expect("bound");
    let (stop, stopped) = tokio::sync::oneshot::channel();
    let observed = Arc::clone(node) as Arc<dyn MonitoredBroker>;
    std::thread::scope(|scope| {
        let options = PortOptions {
            tls: None,
            hosts: Hosts::default(),
            console: None,
            connections_max: 8,
            unread_bytes_max: 128 << 20,
        };
        let server = scope.spawn(move || serve(listener, options, observed, stopped));
        test(address);
        stop.send(()).expect("the server waits for it");
        server.join().expect("no panic").expect("served");
    });
}

#[test]
fn the_endpoints_report_health_and_metrics() {
    let node = Arc::new(Node::default());
    with_port(&node, |address| {
        assert_eq!(ask(address, "/livez"), (200, "ok\n".to_owned()));
        let (status, body) = ask(address, "/readyz");
        assert_eq!(status, 503);
        assert!(body.contains("recovery: 0 of 0 logs"), "{body}");
        assert_eq!(ask(address, "/startupz").0, 503);

        node.vitals.recovery.finish();
        node.health.set_registered(true);
        node.health.set_listening(true);
        assert_eq!(ask(address, "/startupz").0, 200);
        assert_eq!(ask(address, "/readyz"), (200, "ready\n".to_owned()));
        assert!(ask(address, "/readyz?verbose").1.contains("\"ready\":true"));
        node.is_fenced.store(true, Ordering::Relaxed);
        let (status, body) = ask(address, "/readyz");
        assert_eq!((status, body.as_str()), (503, "not ready\nfenced: fenced for a test\n"));
        node.is_fenced.store(false, Ordering::Relaxed);
        node.health.set_draining();
        assert_eq!(ask(address, "/readyz?verbose").0, 503);

        assert!(ask(address, "/metrics").1.contains("varve_build_info{"));
        assert!(ask(address, "/metrics/partitions").1.contains("varve_partition_high_watermark 7"));
        assert_eq!(ask(address, "/nothing").0, 404);

        let (status, body) = ask(address, "/v1/cluster/health");
        assert_eq!(status, 503);
        assert!(body.contains("1 partition is under-replicated"), "{body}");
        assert!(
            body.contains(r#""warnings":["broker 2 has unreadable records in 1 partition;"#),
            "{body}"
        );
        assert_eq!(ask(address, "/v1/brokers/1/safe-to-stop").0, 409);
        assert_eq!(ask(address, "/v1/brokers/2/safe-to-stop").0, 200);
        assert_eq!(ask(address, "/v1/brokers/3/safe-to-stop").0, 404);
        assert!(ask(address, "/v1/brokers").1.contains("\"state\":\"alive\""));
        assert!(
            ask(address, "/v1/partitions?state=under_replicated").1.contains("\"topic\":\"t\"")
        );
        assert_eq!(ask(address, "/v1/partitions?state=leaderless").1, "[]\n");
        assert_eq!(ask(address, "/v1/partitions?state=x").0, 400);

        node.vitals.on_runtime_heartbeat(MonotonicMs(1));
        node.now_ms.store(10_002, Ordering::Relaxed);
        assert_eq!(ask(address, "/healthz").0, 503);
    });
}

/// Regression: a scrape that read from a slow disk delayed every probe by seconds. An orchestrator
/// could then restart a healthy broker.
#[test]
fn a_slow_scrape_delays_no_probe() {
    let node = Arc::new(Node::default());
    let (begun, has_begun) = mpsc::channel();
    let (release, released) = mpsc::channel();
    *node.slow_scrape.lock() = Some((begun, released));
    with_port(&node, |address| {
        std::thread::scope(|scope| {
            let scrape = scope.spawn(move || ask(address, "/metrics"));
            has_begun.recv().expect("the scrape begins");
            for probe in ["/livez", "/readyz", "/startupz"] {
                ask(address, probe);
            }
            // The other endpoints still have a free thread.
            assert_eq!(ask(address, "/v1/brokers").0, 200);
            drop(release);
            assert_eq!(scrape.join().expect("no panic").0, 200);
        });
    });
}
