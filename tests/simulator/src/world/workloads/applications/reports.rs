//! Starts the clients, and passes their reports to the invariants.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use varve_client::{Client, ClientBuilder, ConnectError};
use varve_protocol::ApiKey;
use varve_test::coverage::Branch;
use varve_test::invariants::CheckResult;
use varve_test::simulation::{KAFKA_PORT, Random, WALL_MS, host};

use super::tap;
use super::tap::ReportingTap;
use super::{ApplicationEvent, Report, decode_request};
use crate::spawn;
use crate::world::workloads::clients::ClientEvent;
use crate::world::{Event, World};

/// The backoff after a client has failed to connect.
const CONNECT_BACKOFF: Duration = Duration::from_millis(200);

impl World {
    pub(crate) fn begin_applications(&mut self) {
        self.application_event(500_000, ApplicationEvent::Produce);
        for member in 0..self.applications.members.len() {
            let delay_us = 1_000_000 + self.random.below(1_000_000);
            self.application_event(delay_us, ApplicationEvent::Consume(member));
        }
    }

    pub(crate) fn on_application_event(&mut self, event: ApplicationEvent) -> CheckResult {
        match event {
            ApplicationEvent::Produce => self.make_records(),
            ApplicationEvent::Consume(member) => return self.consume(member),
        }
        Ok(())
    }

    pub(super) fn application_event(&mut self, delay_us: u64, event: ApplicationEvent) {
        self.after(delay_us, Event::Client(ClientEvent::Application(event)));
    }

    pub(crate) fn receive_reports(&mut self) -> CheckResult {
        loop {
            let Some(report) = self.applications.inbox.lock().reports.pop_front() else {
                return Ok(());
            };
            match report {
                Report::Request(frame) => self.on_client_request(frame)?,

                Report::ProducerBuilt(producer) => self.applications.producer = Some(producer),
                Report::ConsumerBuilt(member, it) => {
                    self.applications.members[member].on_built(*it)
                }
                Report::Delivered { record, result, took } => {
                    self.on_delivered(record, result, took)?
                }
                Report::Produced { machine, request, response } => {
                    self.on_produce_response(machine, request, response)?;
                }
            }
        }
    }

    fn on_client_request(&mut self, frame: Bytes) -> CheckResult {
        match tap::api_of(&frame) {
            Some(ApiKey::Produce) => self.on_produce_request(&decode_request(frame).0),
            Some(ApiKey::OffsetCommit) => {
                return self.on_commit_request(&decode_request(frame).0);
            }
            Some(ApiKey::OffsetForLeaderEpoch) => self.coverage.hit(Branch::PositionConfirmed),
            _ => {}
        }
        Ok(())
    }

    /// Starts a task that repeats `build` with new clients until it succeeds.
    pub(super) fn build_client<F: Future<Output = Result<Report, ConnectError>> + Send>(
        &mut self,
        build: impl Fn(Client) -> F + Send + 'static,
    ) {
        let (builder, inbox) = (self.client_builder(), Arc::clone(&self.applications.inbox));
        spawn::task(async move {
            loop {
                if let Ok(client) = builder.clone().build().await
                    && let Ok(report) = build(client).await
                {
                    return inbox.lock().reports.push_back(report);
                }
                tokio::time::sleep(CONNECT_BACKOFF).await;
            }
        });
    }

    fn client_builder(&mut self) -> ClientBuilder {
        let servers = (0..self.machines.len()).map(|it| format!("{}:{KAFKA_PORT}", host(it)));
        let inbox = Arc::clone(&self.applications.inbox);
        let random = Mutex::new(Random::new(self.random.draw()));
        let tap =
            move |machine| ReportingTap::new(machine, Arc::clone(&inbox), random.lock().fork());
        Client::builder(&servers.collect::<Vec<_>>().join(","))
            .dial_with(self.simulation.dialer().with_tap(tap))
            .connect_timeout(Duration::from_secs(2))
            .request_timeout(Duration::from_secs(5))
            .seed(self.random.draw())
            .wall_clock(|| WALL_MS)
    }
}
