//! AlterRole and DescribeSecurity (varve's own APIs).

use std::sync::Arc;

use varve_controller::AlterRole;
use varve_protocol::acl::ADMINISTRATORS;
use varve_protocol::messages::describe_security::RoleMember;
use varve_protocol::messages::{
    AlterRoleRequest, AlterRoleResponse, DescribeSecurityRequest, DescribeSecurityResponse,
};

use super::items::{finish, rejected, require_acls, require_other, submit};
use crate::broker::Broker;
use crate::handlers::{HandledBy, Handler, RequestContext};

impl Handler for AlterRoleRequest {
    const HANDLED_BY: HandledBy = HandledBy::Controller;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let Self { role, added, removed } = self.clone();
        let outcome = async {
            require_acls(
                context,
                "roles have no effect, because no listener authenticates its clients",
            )?;
            if role == ADMINISTRATORS {
                removed.iter().try_for_each(|user| require_other(context, user))?;
            }
            submit(broker, context, AlterRole { role, added, removed }).await?.map_err(rejected)?;
            self.removed.iter().for_each(|user| {
                context.gate.on_changed(&format!("removed {user} from role {}", self.role))
            });
            self.added.iter().for_each(|user| {
                context.gate.on_changed(&format!("added {user} to role {}", self.role))
            });
            Ok(())
        };
        let (error_code, error_message) = finish(context, outcome.await, None);
        AlterRoleResponse { error_code, error_message, ..Default::default() }
    }
}

impl Handler for DescribeSecurityRequest {
    const HANDLED_BY: HandledBy = HandledBy::AnyBroker;

    async fn handle(self, broker: &Arc<Broker>, context: &RequestContext) -> Self::Response {
        let image = broker.metadata.load();
        let members = image.security().roles.iter().flat_map(|(user, roles)| {
            roles.iter().map(|role| RoleMember { role: role.clone(), user: user.clone() })
        });
        DescribeSecurityResponse {
            acl_mode: context.gate.caller.mode(),
            super_users: broker.config.security.super_users.clone(),
            members: members.collect(),
            denials: broker.security.audit.denials(),
            ..Default::default()
        }
    }
}
