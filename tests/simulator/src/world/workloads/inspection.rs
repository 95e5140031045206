//! An operator who watches the cluster. After the recovery, each broker must describe topics,
//! settings, logs, groups and transactions as the simulator has observed them, and report good
//! health on its HTTP port.

mod requests;

use std::collections::BTreeMap;

use tokio::sync::oneshot;

/// A machine, and an API or the path of an endpoint.
type Question = (usize, &'static str);

#[derive(Debug, Default)]
pub(crate) struct Inspection {
    /// Whether the last response to each question was right.
    results: BTreeMap<Question, Result<(), String>>,
    scrapes: BTreeMap<Question, oneshot::Receiver<(u16, String)>>,
}
