//! The handle on a cluster.

use super::admin::Admin;
use super::consumer::Consumer;
use super::producer::Producer;
use super::runtime::Runtime;
use crate::client::ClientBuilder;
use crate::config::ClientConfig;
use crate::consumer::ConsumerBuilder;
use crate::error::ConnectError;
use crate::producer::ProducerBuilder;
use std::future::Future;

/// A handle on a cluster. Cheap to clone; clones share connections and metadata. See
/// [`crate::Client`].
#[derive(Debug, Clone)]
pub struct Client {
    client: crate::Client,
    runtime: Runtime,
}

impl Client {
    /// As [`crate::Client::connect`].
    ///
    /// # Errors
    /// [`ConnectError`] if an address cannot be read, or no broker responds.
    #[track_caller]
    pub fn connect(bootstrap_servers: &str) -> Result<Self, ConnectError> {
        Client::build(crate::Client::builder(bootstrap_servers))
    }

    /// Connects with the settings of `builder`, which [`crate::Client::builder`] returns.
    ///
    /// # Errors
    /// [`ConnectError`] if the configuration is not valid, or no broker responds.
    #[track_caller]
    pub fn build(builder: ClientBuilder) -> Result<Self, ConnectError> {
        Client::start(builder.build())
    }

    /// As [`crate::Client::with_config`].
    ///
    /// # Errors
    /// [`ConnectError`] if the configuration is not valid, or no broker responds.
    #[track_caller]
    pub fn with_config(config: ClientConfig) -> Result<Self, ConnectError> {
        Client::start(crate::Client::with_config(config))
    }

    #[track_caller]
    fn start(
        connecting: impl Future<Output = Result<crate::Client, ConnectError>>,
    ) -> Result<Self, ConnectError> {
        let runtime = Runtime::start();
        let client = runtime.block_on(connecting)?;
        Ok(Client { client, runtime })
    }

    /// Starts a producer with the default settings.
    ///
    /// # Errors
    /// [`ConnectError`] if the cluster gives no producer id.
    pub fn producer(&self) -> Result<Producer, ConnectError> {
        self.producer_with(|producer| producer)
    }

    /// Starts a producer with the settings that `configure` makes.
    ///
    /// # Errors
    /// [`ConnectError`] if the configuration is not valid, or the cluster gives no producer id.
    pub fn producer_with(
        &self,
        configure: impl FnOnce(ProducerBuilder) -> ProducerBuilder,
    ) -> Result<Producer, ConnectError> {
        let producer = self.runtime.block_on(configure(self.client.producer()).build())?;
        Ok(Producer::new(producer, self.runtime.clone()))
    }

    /// Starts a consumer in group `group`, with the settings that `configure` makes. It has to call
    /// [`subscribe`](ConsumerBuilder::subscribe) or [`assign`](ConsumerBuilder::assign).
    ///
    /// # Errors
    /// [`ConnectError`] if the configuration is not valid, or the metadata of the topics cannot be
    /// fetched.
    pub fn consumer(
        &self,
        group: impl Into<String>,
        configure: impl FnOnce(ConsumerBuilder) -> ConsumerBuilder,
    ) -> Result<Consumer, ConnectError> {
        let consumer = self.runtime.block_on(configure(self.client.consumer(group)).build())?;
        Ok(Consumer::new(consumer, self.runtime.clone()))
    }

    /// Returns a handle for administrative calls.
    pub fn admin(&self) -> Admin {
        Admin::new(self.client.admin(), self.runtime.clone())
    }
}
