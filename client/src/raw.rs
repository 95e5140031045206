//! Single requests, for tools that need more than producers, consumers and [`Admin`](crate::Admin) offer.

use std::collections::BTreeSet;
use std::sync::Arc;

use varve_protocol::wire::Request;

use crate::client::Client;
use crate::clock;
use crate::error::RequestError;
use crate::net::{Cluster, Connection, Lane, Target};

/// One connection to one broker. It never reconnects and never repeats a request, so all its
/// responses come from the same process. Dropping it closes the connection.
#[derive(Debug)]
pub struct BrokerConnection {
    connection: Arc<Connection>,
    _lane: OwnedLane,
}

#[derive(Debug)]
struct OwnedLane {
    cluster: Arc<Cluster>,
    lane: Lane,
}

impl Client {
    /// Opens a connection of its own to the broker with this ID, and logs in.
    ///
    /// # Errors
    /// The cluster does not have that broker, or the connection fails.
    pub async fn connect_to_broker(&self, broker: i32) -> Result<BrokerConnection, RequestError> {
        let cluster = Arc::clone(self.cluster());
        cluster.refresh(Some(&BTreeSet::new()), false).await?;
        let owned = OwnedLane { lane: Lane::Fetch(cluster.new_lane()), cluster };
        let connection = owned.cluster.connection(broker, owned.lane).await?;
        Ok(BrokerConnection { connection, _lane: owned })
    }

    /// Returns the first response of any broker. Several may receive the request, so it must change nothing.
    ///
    /// # Errors
    /// No broker responds. Error codes in a response are not errors here.
    pub async fn request_any<R: Request + Clone + Sync>(
        &self,
        request: &R,
    ) -> Result<R::Response, RequestError> {
        let cluster = self.cluster();
        let deadline = clock::now() + cluster.config().api_timeout;
        Ok(cluster.ask(Target::Any, |_version| request.clone(), deadline).await?.0)
    }
}

impl BrokerConnection {
    /// Sends a request in the highest version that both sides support, up to `version_max`.
    ///
    /// # Errors
    /// The connection fails, or `request_timeout` passes. Error codes in a response are not errors here.
    pub async fn request<R: Request>(
        &self,
        request: &R,
        version_max: i16,
    ) -> Result<R::Response, RequestError> {
        let version = self.connection.version_up_to::<R>(version_max)?;
        self.connection.request(version, request, self.connection.request_timeout()).await
    }
}

impl Drop for OwnedLane {
    fn drop(&mut self) {
        self.cluster.close_lanes(|lane| lane == self.lane);
    }
}
