//! The lag of groups and the activity of brokers in a varve cluster.

use std::time::Duration;

use varve_protocol::messages::describe_activity::BrokerActivity;
use varve_protocol::messages::describe_lag::GroupLag;
use varve_protocol::messages::{DescribeActivityRequest, DescribeLagRequest};

use super::call::{ResponseOutcome, again_or, check};
use super::{Admin, only};
use crate::error::{AdminError, ErrorContext};
use crate::net::Target;

const LAG: &str = "describing the lag";

impl Admin {
    /// Measures the lag of a group now, for each partition, and returns it with its history.
    /// Transaction markers and aborted records do not count.
    ///
    /// # Errors
    /// The broker's rejection, or a failed request. Apache Kafka does not have this request.
    pub async fn describe_lag(&self, group: &str) -> Result<GroupLag, AdminError> {
        let groups = self.lags(Target::GroupCoordinator(group), Some(group)).await?;
        only(LAG, groups.into_iter().map(|group| ((), Ok(group))).collect())
    }

    /// The lag of all groups that a broker coordinates, by topic. It is a few seconds old.
    ///
    /// # Errors
    /// As for [`Self::describe_lag`].
    pub async fn list_lags(&self, broker: i32) -> Result<Vec<GroupLag>, AdminError> {
        self.lags(Target::Broker(broker), None).await
    }

    async fn lags(
        &self,
        target: Target<'_>,
        group: Option<&str>,
    ) -> Result<Vec<GroupLag>, AdminError> {
        let request = |_version| DescribeLagRequest { group: group.map(str::to_owned) };
        self.call(LAG, target, request, |response, _| {
            let context = ErrorContext { group: group.map(str::to_owned), ..Default::default() };
            match check(LAG, response.error_code, response.error_message.as_deref(), context) {
                Ok(()) => Ok(ResponseOutcome::Done(response.groups)),
                Err(error) => again_or(error, response.error_code),
            }
        })
        .await
    }

    /// The traffic of a broker in the last hour, its recent problems and its limits. The rates of
    /// topics are the means over `window`.
    ///
    /// # Errors
    /// As for [`Self::describe_lag`].
    pub async fn describe_activity(
        &self,
        broker: i32,
        window: Duration,
    ) -> Result<BrokerActivity, AdminError> {
        const WHAT: &str = "describing the activity of a broker";
        let window_ms = i64::try_from(window.as_millis()).unwrap_or(i64::MAX);
        let request = |_version| DescribeActivityRequest { window_ms };
        self.call(WHAT, Target::Broker(broker), request, |response, _| {
            let context = ErrorContext { broker: Some(broker), ..Default::default() };
            check(WHAT, response.error_code, response.error_message.as_deref(), context)?;
            Ok(ResponseOutcome::Done(response.broker))
        })
        .await
    }
}
