//! The connections of the HTTP port. Each has one request, and a limited time.

use std::convert::Infallible;
use std::net::{IpAddr, TcpListener};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use axum::Router;
use axum::http::{Request, StatusCode, header};
use axum::response::{IntoResponse, Response};
use hyper::body::{Body, Incoming};
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tower_service::Service;
use varve_budget::Owner;
use varve_net::listener::{
    Admission, LOGIN_FRAME_BYTES_MAX, PeerCertificate, Tls, limit_unsent_bytes,
};
use varve_protocol::codec::Secret;
use varve_runtime::spawn::{self, Tasks};
use varve_runtime::turns::Turns;

use super::access::{Hosts, Visitor};
use super::console::ConsoleAccess;
use super::monitored_broker::MonitoredBroker;
use super::routes::{PROBES, router};
use super::unread::{Reservation, ResponseReader, UnreadBudget};

/// The number of threads for all endpoints except probes. Further requests wait.
const READERS: usize = 2;
/// How long the shutdown waits for these threads.
const READERS_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);
/// The time for the TLS handshake, and again for the header of the request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(10);
/// The time for a whole connection.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(60);
/// Smaller responses need no budget, so probes always work.
const SMALL_RESPONSE_BYTES_MAX: usize = 64 << 10;
const RELOAD_INTERVAL: Duration = Duration::from_secs(10);
/// The pause after a failed accept, for example for lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(50);

#[derive(Debug)]
pub struct PortOptions {
    pub tls: Option<Arc<Tls>>,
    pub hosts: Hosts,
    /// The pages below `/ui`.
    pub console: Option<Router>,
    /// At the limit, the address with the most connections loses its oldest.
    pub connections_max: usize,
    /// For the responses that clients have not read yet. The console has its own budget of this size,
    /// because every user may use it, and must not keep scrapes out.
    pub unread_bytes_max: usize,
}

struct Port {
    options: PortOptions,
    admission: Admission,
    observed: Arc<dyn MonitoredBroker>,
    router: Router,
    /// For the other paths, and for the console.
    unread: [UnreadBudget; 2],
}

/// Serves the HTTP port until `shutdown` resolves or its sender is dropped. Blocks, so it needs its
/// own thread.
///
/// # Errors
/// The I/O error if the listener or the runtime cannot be set up.
pub fn serve(
    listener: TcpListener,
    options: PortOptions,
    observed: Arc<dyn MonitoredBroker>,
    shutdown: tokio::sync::oneshot::Receiver<()>,
) -> std::io::Result<()> {
    let mut builder = tokio::runtime::Builder::new_current_thread();
    let runtime = builder.max_blocking_threads(READERS).enable_all().build()?;
    let admission = Admission::new(options.connections_max, 0, Turns::new(1));
    let router = router(Arc::clone(&observed));
    let unread = [options.unread_bytes_max; 2].map(UnreadBudget::new);
    let port = Arc::new(Port { options, admission, observed, router, unread });
    let served = runtime.block_on(async move {
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        tokio::select! {
            () = Arc::clone(&port).accept(listener) => {}
            () = port.reload() => {}
            // Open requests are dropped. Clients can repeat them.
            _ = shutdown => {}
        }
        Ok(())
    });
    runtime.shutdown_timeout(READERS_SHUTDOWN_TIMEOUT);
    served
}

impl Port {
    async fn accept(self: Arc<Self>, listener: tokio::net::TcpListener) {
        let mut connections = Tasks::new();
        loop {
            let Ok((stream, remote)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_BACKOFF).await;
                continue;
            };
            limit_unsent_bytes(&stream);
            let port = Arc::clone(&self);
            let ticket = self.admission.admit(remote.ip());
            connections.spawn("HTTP connection", async move {
                tokio::select! {
                    _ = ticket.watch().evicted() => {}
                    _ = tokio::time::timeout(CONNECTION_TIMEOUT, port.secure(stream, remote.ip())) => {}
                }
            });
            // An evicted connection closes before the next one is accepted.
            tokio::task::yield_now().await;
        }
    }

    async fn reload(&self) {
        let Some(tls) = &self.options.tls else { return std::future::pending().await };
        loop {
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let certificate = Arc::clone(&tls.certificate);
            spawn::blocking(move || certificate.reload()).await;
        }
    }

    async fn secure(&self, stream: TcpStream, address: IpAddr) {
        let Some(tls) = &self.options.tls else {
            return self.exchange(stream, address, None).await;
        };
        let handshake =
            self.admission.handshakes.run(Owner::of_address(address), tls.accept(stream));
        let accepted = tokio::time::timeout(HEADER_TIMEOUT, handshake);
        if let Ok(Ok((stream, certificate))) = accepted.await {
            self.exchange(stream, address, certificate).await;
        }
    }

    async fn exchange(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        address: IpAddr,
        certificate: PeerCertificate,
    ) {
        let held = OnceLock::new();
        let service = hyper::service::service_fn(|request| {
            let budget = &self.unread[usize::from(is_for_console(&request))];
            let response = self.respond(request, address, certificate.clone());
            let held = &held;
            async move { Ok::<_, Infallible>(within_budget(response.await, address, budget, held)) }
        });
        let mut builder = hyper::server::conn::http1::Builder::new();
        builder.timer(TokioTimer::new()).header_read_timeout(HEADER_TIMEOUT);
        builder.keep_alive(false).max_buf_size(LOGIN_FRAME_BYTES_MAX);
        // An error concerns only this client.
        let _ = builder.serve_connection(TokioIo::new(stream), service).await;
    }

    async fn respond(
        &self,
        mut request: Request<Incoming>,
        address: IpAddr,
        certificate: PeerCertificate,
    ) -> Response {
        if !PROBES.contains(&request.uri().path()) {
            if !self.options.hosts.allow(request.headers()) {
                return (
                    StatusCode::MISDIRECTED_REQUEST,
                    "unknown host; add its name to http.hosts\n",
                )
                    .into_response();
            }
            let authorization = request.headers().get(header::AUTHORIZATION).map(Secret::new);
            let visitor = Visitor { address, certificate, authorization };
            if is_for_console(&request) {
                return self.console(request, visitor).await;
            }
            match self.observed.admit(visitor).await {
                Ok(viewer) => request.extensions_mut().insert(viewer),
                Err((status, reason)) => {
                    let challenge = [(header::WWW_AUTHENTICATE, "Basic realm=\"varve\"")];
                    return (status, challenge, format!("{reason}\n")).into_response();
                }
            };
        }
        let Ok(response) = self.router.clone().call(request).await;
        response
    }

    async fn console(&self, mut request: Request<Incoming>, visitor: Visitor) -> Response {
        let Some(mut console) = self.options.console.clone() else {
            return (StatusCode::NOT_FOUND, "the console is off; see http.console\n")
                .into_response();
        };
        let Some(access) = ConsoleAccess::new(&self.observed, visitor) else {
            return (StatusCode::SERVICE_UNAVAILABLE, "this broker is starting\n").into_response();
        };
        request.extensions_mut().insert(access);
        let Ok(response) = console.call(request).await;
        response
    }
}

fn is_for_console(request: &Request<Incoming>) -> bool {
    request.uri().path().split('/').nth(1) == Some("ui")
}

/// Puts the share of a large response into `held`, or replaces the response with an error.
fn within_budget<'a>(
    mut response: Response,
    address: IpAddr,
    budget: &'a UnreadBudget,
    held: &OnceLock<Reservation<'a>>,
) -> Response {
    let bytes = response.body().size_hint().lower() as usize;
    if bytes <= SMALL_RESPONSE_BYTES_MAX {
        return response;
    }
    let reader = response.extensions_mut().remove();
    let reader = reader.unwrap_or_else(|| ResponseReader(address.to_string()));
    let Some(reservation) = budget.reserve(reader, bytes) else {
        let reason = "earlier responses have not been read yet; try again\n";
        return (StatusCode::SERVICE_UNAVAILABLE, reason).into_response();
    };
    held.get_or_init(|| reservation);
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unread_responses_keep_out_only_large_ones() {
        let budget = UnreadBudget::new(3 << 20);
        let status = |bytes: usize, held: &_| {
            let response = vec![0; bytes].into_response();
            within_budget(response, [10, 0, 0, 1].into(), &budget, held).status().as_u16()
        };
        let first = OnceLock::new();
        assert_eq!(status(2 << 20, &first), 200);
        assert_eq!([2 << 20, 100].map(|bytes| status(bytes, &OnceLock::new())), [503, 200]);
        drop(first);
        assert_eq!(status(2 << 20, &OnceLock::new()), 200);
    }
}
