//! A broker with the user `ann`, who may use the topic and the group `open`, but not those named `closed`.

use base64::Engine as _;
use tempfile::TempDir;
use varve_client::{Admin, AdminError, Client, ClientBuilder};
use varve_harness::connection::Connection;
use varve_harness::generated::NAMES;
use varve_harness::http::get_with;
use varve_harness::process::BrokerProcess;
use varve_harness::runtime::block_on;
use varve_harness::secured::{self, ADMIN, PASSWORD};
use varve_protocol::acl::{Acl, Operation, Resource};

pub(super) struct Tenant {
    pub(super) broker: BrokerProcess,
    pub(super) admin: Connection,
    pub(super) folder: TempDir,
}

impl Tenant {
    pub(super) fn start(settings: &[(&str, &str)]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let small = [("groups.offsets_partitions", "1"), ("transactions.state_partitions", "1")];
        let broker = secured::start(folder.path(), &[&small, settings].concat());
        let mut admin = secured::log_in(&broker, ADMIN);
        secured::set_password(&mut admin, "ann");
        secured::create_acls(
            &mut admin,
            [Resource::topic("open"), Resource::group("open")]
                .map(|it| Acl::allow("User:ann", Operation::All, it)),
        );
        NAMES.iter().for_each(|name| admin.create_topic(name, 1, &[]).unwrap());
        Self { broker, admin, folder }
    }

    pub(super) fn ann(&self) -> Connection {
        secured::log_in(&self.broker, "ann")
    }

    pub(super) fn allow(&mut self, operation: Operation, resource: Resource<'_>) {
        secured::create_acls(&mut self.admin, [Acl::allow("User:ann", operation, resource)]);
    }

    pub(super) fn builder(&self) -> ClientBuilder {
        Client::builder(&self.broker.address().to_string())
    }

    pub(super) fn administer<T>(
        &self,
        call: impl AsyncFnOnce(Admin) -> Result<T, AdminError>,
    ) -> Result<T, AdminError> {
        block_on(async {
            call(self.builder().login(ADMIN, PASSWORD).build().await.unwrap().admin()).await
        })
    }

    pub(super) fn get(&self, user: &str, path: &str) -> (u16, String) {
        let basic = base64::engine::general_purpose::STANDARD.encode(format!("{user}:{PASSWORD}"));
        get_with(self.broker.http(), path, &format!("Authorization: Basic {basic}"))
    }

    pub(super) fn read(&self, file: &str) -> String {
        std::fs::read_to_string(self.folder.path().join(file)).unwrap_or_default()
    }
}
