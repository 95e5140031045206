//! Carries the Kafka requests of a console user to a broker. Each one is wrapped like a forwarded
//! request, so the broker that handles it applies the ACLs and the quotas of that user.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use varve_net::peers::PrivateLink;
use varve_protocol::ApiKey;
use varve_protocol::error_code::ErrorCode;
use varve_protocol::messages::ForwardRequest;
use varve_protocol::vocabulary::BrokerId;
use varve_security::Caller;

use crate::broker::Broker;
use crate::handlers::handle_forwarded;

const BUFFER_BYTES: usize = 64 << 10;
const REQUEST_BYTES_MAX: usize = 16 << 20;
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Sets `is_throttled` if a quota ends the tunnel. `None` if this broker is not connected to `target`.
pub(super) fn open(
    broker: &Arc<Broker>,
    target: BrokerId,
    caller: &Arc<Caller>,
    is_read_only: bool,
    is_throttled: Arc<AtomicBool>,
) -> Option<DuplexStream> {
    let link = match target == broker.metadata.broker_id() {
        true => None,
        false => Some(broker.forwarder.as_ref()?.peers().private_link(target)?),
    };
    let (client, server) = tokio::io::duplex(BUFFER_BYTES);
    let tunnel = Tunnel {
        broker: Arc::clone(broker),
        link,
        caller: Arc::clone(caller),
        is_read_only,
        is_throttled,
    };
    // On the network workers, because handlers start tasks that must outlive the request.
    let serving = async move {
        tunnel.serve(server).await;
    };
    broker.workers.spawn("console tunnel", Box::pin(serving));
    Some(client)
}

struct Tunnel {
    broker: Arc<Broker>,
    /// `None` for this broker.
    link: Option<PrivateLink>,
    caller: Arc<Caller>,
    is_read_only: bool,
    is_throttled: Arc<AtomicBool>,
}

impl Tunnel {
    /// Ends with the stream, or at the first request without a response.
    async fn serve(&self, mut stream: DuplexStream) -> Option<()> {
        loop {
            let size = stream.read_u32().await.ok()? as usize;
            let mut frame = vec![0; Some(size).filter(|size| *size <= REQUEST_BYTES_MAX)?];
            stream.read_exact(&mut frame).await.ok()?;
            let api = ApiKey::from_code(i16::from_be_bytes(*frame.first_chunk()?))?;
            if self.is_read_only && !only_reads(api) {
                return None;
            }
            let request = ForwardRequest {
                frame: frame.into(),
                is_from_console: true,
                ..self.caller.envelope()
            };
            let response = match &self.link {
                Some(link) => link.request(&request, RESPONSE_TIMEOUT).await.ok()?,
                None => handle_forwarded(Arc::clone(&self.broker), request).await,
            };
            if response.error_code == ErrorCode::ThrottlingQuotaExceeded.code() {
                self.is_throttled.store(true, Ordering::Relaxed);
            }
            let frame = response.frame?;
            stream.write_u32(u32::try_from(frame.len()).ok()?).await.ok()?;
            stream.write_all(&frame).await.ok()?;
        }
    }
}

fn only_reads(api: ApiKey) -> bool {
    use ApiKey::{ApiVersions, Fetch, FindCoordinator, Metadata, OffsetFetch};
    matches!(api, ApiVersions | Metadata | FindCoordinator | Fetch | OffsetFetch)
        || ["Describe", "List"].iter().any(|verb| api.name().starts_with(verb))
}
