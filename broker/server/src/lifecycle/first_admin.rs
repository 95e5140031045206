//! Creates the first administrator from `security.admin_password_file`.

use std::sync::Arc;
use std::time::Duration;

use varve_cluster::forward::{own_request, own_response};
use varve_protocol::acl::ADMINISTRATORS;
use varve_protocol::codec::Secret;
use varve_protocol::messages::alter_user_scram_credentials::ScramCredentialUpsertion;
use varve_protocol::messages::{
    AlterRoleRequest, AlterUserScramCredentialsRequest, ForwardRequest,
};
use varve_protocol::scram::ScramMechanism;
use varve_protocol::wire::Request;
use varve_runtime::random;
use varve_security::AclMode;

use crate::broker::Broker;
use crate::handlers::handle_forwarded;

const ADMIN: &str = "admin";
const RETRY_INTERVAL: Duration = Duration::from_secs(1);

/// Returns when the cluster has an administrator, or if the broker has no password for one.
pub(super) async fn ensure_administrator(broker: Arc<Broker>) {
    let Some(password) = &broker.security.files.admin_password else { return };
    loop {
        let image = broker.metadata.image();
        if image.security().administrators().next().is_some() && !broker.config.security.reset_admin
        {
            return;
        }
        if !image.cluster_id().is_empty() && create(&broker, password).await.is_some() {
            return tracing::info!(
                user = ADMIN,
                "set the password of the administrator from security.admin_password_file"
            );
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// The role comes last, so that the next attempt repeats what a crash has interrupted.
async fn create(broker: &Arc<Broker>, password: &Secret) -> Option<()> {
    for mechanism in ScramMechanism::ALL {
        let upsertions =
            vec![ScramCredentialUpsertion::of_password(ADMIN, mechanism, password, random::id())];
        let response =
            ask(broker, &AlterUserScramCredentialsRequest { upsertions, ..Default::default() })
                .await?;
        response.results.first().filter(|result| result.error_code == 0)?;
    }
    let role = ADMINISTRATORS.to_owned();
    let added = vec![ADMIN.to_owned()];
    let response = ask(broker, &AlterRoleRequest { role, added, removed: Vec::new() }).await?;
    (response.error_code == 0).then_some(())
}

async fn ask<R: Request>(broker: &Arc<Broker>, request: &R) -> Option<R::Response> {
    // The controller may not authenticate its clients yet.
    let request = ForwardRequest { acl_mode: AclMode::Report as i8, ..own_request(request)? };
    own_response::<R>(
        match broker.forwarder.as_ref().filter(|_| !broker.metadata.is_controller()) {
            Some(forwarder) => forwarder.forward_to_controller(&request).await.ok()?,
            None => handle_forwarded(Arc::clone(broker), request).await,
        },
    )
}
