//! The blocking version of the admin client.

use super::runtime::Runtime;
use crate::admin::{CreatedTopic, NewTopic};
use crate::error::AdminError;

/// Administrative calls. Cheap to clone; made by [`Client::admin`](super::Client::admin). See
/// [`crate::Admin`].
#[derive(Debug, Clone)]
pub struct Admin {
    admin: crate::Admin,
    runtime: Runtime,
}

impl Admin {
    pub(super) fn new(admin: crate::Admin, runtime: Runtime) -> Self {
        Admin { admin, runtime }
    }

    /// Creates one topic.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request.
    pub fn create_topic(&self, topic: NewTopic) -> Result<CreatedTopic, AdminError> {
        self.runtime.block_on(self.admin.create_topic(topic))
    }

    /// Deletes one topic, with all its records.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request.
    pub fn delete_topic(&self, name: &str) -> Result<(), AdminError> {
        self.runtime.block_on(self.admin.delete_topic(name))
    }

    /// Runs any call of [`crate::Admin`], and returns its result.
    ///
    /// ```no_run
    /// # let admin = varve_client::blocking::Client::connect("localhost:9092")?.admin();
    /// let topics = admin.call(async |admin| admin.list_topics().await)?;
    /// # Ok::<(), Box<dyn std::error::Error>>(())
    /// ```
    pub fn call<T>(&self, call: impl AsyncFnOnce(&crate::Admin) -> T) -> T {
        self.runtime.block_on(call(&self.admin))
    }
}
