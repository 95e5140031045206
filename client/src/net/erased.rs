//! Requests and responses without their types.
//!
//! The code that finds a broker, waits and retries is large, and the same for all requests. With
//! these types it is compiled once. Produce and Fetch do not use them.

use super::connection::{Connection, PendingResponse};
use crate::error::RequestError;
use bytes::Bytes;
use std::any::Any;
use varve_protocol::wire::{ApiKey, Request};

/// A function that builds a request for a version.
pub(crate) trait ErasedRequest: Sync {
    fn api(&self) -> ApiKey;

    /// See [`Connection::version`].
    fn version(&self, connection: &Connection) -> Result<i16, RequestError>;

    /// See [`Connection::submit`].
    fn submit(
        &self,
        connection: &Connection,
        version: i16,
    ) -> Result<PendingResponse, RequestError>;

    /// See [`Connection::decode`].
    fn decode(
        &self,
        connection: &Connection,
        version: i16,
        bytes: Bytes,
    ) -> Result<ErasedResponse, RequestError>;
}

impl<R: Request, F: Fn(i16) -> R + Sync> ErasedRequest for F {
    fn api(&self) -> ApiKey {
        R::API
    }

    fn version(&self, connection: &Connection) -> Result<i16, RequestError> {
        connection.version::<R>()
    }

    fn submit(
        &self,
        connection: &Connection,
        version: i16,
    ) -> Result<PendingResponse, RequestError> {
        connection.submit(version, &self(version))
    }

    fn decode(
        &self,
        connection: &Connection,
        version: i16,
        bytes: Bytes,
    ) -> Result<ErasedResponse, RequestError> {
        Ok(ErasedResponse(Box::new(connection.decode::<R>(version, bytes)?)))
    }
}

/// The decoded response to an [`ErasedRequest`].
pub(crate) struct ErasedResponse(Box<dyn Any + Send>);

impl ErasedResponse {
    /// # Panics
    /// If the request was not an `R`.
    pub(crate) fn downcast<R: Request>(self) -> R::Response {
        *self.0.downcast().expect("a request decodes its own response")
    }
}
