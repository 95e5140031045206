//! The authentication methods that a listener, the HTTP port or the console accepts.
//!
//! [`AuthPolicy::admit`] is the only function that logs a client in, or serves one without a login.
//! ACLs apply after it. So `User:*` includes no client that the listeners would reject.

use std::net::IpAddr;
use std::sync::Arc;

use varve_config::{BrokerConfig, KafkaListenerConfig};

use super::authority::Proof;
use super::caller::Caller;

/// The logins that one listener or HTTP path accepts. The default admits nobody.
#[derive(Clone, Copy, Debug, Default)]
pub struct AuthPolicy {
    pub accepts_passwords: bool,
    pub accepts_tokens: bool,
    pub accepts_certificates: bool,
    pub accepts_anonymous: bool,
}

/// How a client has proven its name.
#[derive(Clone, Copy, Debug)]
pub enum Authentication<'a> {
    None,
    Password(&'a Proof),
    Token(&'a Proof),
    Certificate(&'a Proof),
}

impl AuthPolicy {
    pub(super) fn of_listener(listener: &KafkaListenerConfig) -> Self {
        Self {
            accepts_passwords: listener.accepts_passwords(),
            accepts_tokens: listener.accepts_tokens(),
            accepts_certificates: listener.accepts_certificates(),
            accepts_anonymous: !listener.authenticates(),
        }
    }

    /// The HTTP port accepts what some listener would accept from this client.
    pub fn of_http(config: &BrokerConfig, address: IpAddr, has_certificate: bool) -> Self {
        let is_local = address.to_canonical().is_loopback();
        let mut all = Self::default();
        for (_, listener) in config.listeners.for_clients() {
            if listener.requires_certificates() && !has_certificate {
                continue;
            }
            // In a cluster with logins, an open listener on loopback is for local tools only.
            let is_reachable =
                is_local || !listener.bind.ip().is_loopback() || !config.listeners.authenticate();
            let one = Self::of_listener(listener);
            all.accepts_passwords |= one.accepts_passwords;
            all.accepts_tokens |= one.accepts_tokens;
            all.accepts_certificates |= one.accepts_certificates;
            all.accepts_anonymous |= one.accepts_anonymous && is_reachable;
        }
        all
    }

    /// Who `client` is from now on. `None` if this policy does not accept the authentication.
    /// `method` names the login in the audit log.
    pub fn admit(
        self,
        client: &Caller,
        method: &'static str,
        authentication: Authentication<'_>,
    ) -> Option<Caller> {
        let proof = match authentication {
            Authentication::None if self.accepts_anonymous => {
                let listener = Arc::clone(&client.listener);
                let mut admitted = Caller::anonymous(&client.security, listener, client.host);
                admitted.tenant.clone_from(&client.tenant);
                return Some(admitted);
            }
            Authentication::Password(proof) if self.accepts_passwords => proof,
            Authentication::Token(proof) if self.accepts_tokens => proof,
            Authentication::Certificate(proof) if self.accepts_certificates => proof,
            _ => return None,
        };
        Some(client.log_in(method, proof))
    }
}

#[cfg(test)]
mod tests {
    use varve_cluster::metadata_log::testing::with_topic;

    use super::*;
    use crate::authority::Security;

    /// Regression: all addresses of a broker without logins were one tenant, which has no share.
    #[test]
    fn a_client_without_a_login_keeps_the_tenant_of_its_address() {
        with_topic(async |metadata| {
            let security = Arc::new(Security::new(Arc::default(), metadata, <_>::default(), 1));
            let host = IpAddr::from([10, 0, 0, 1]);
            let client = Caller::connected(&security, "kafka".into(), host);
            let auth_policy = AuthPolicy::of_listener(&security.config.listeners.kafka);
            let admitted = auth_policy.admit(&client, "test", Authentication::None).unwrap();
            assert!(Arc::ptr_eq(&admitted.tenant.unwrap(), &security.tenants.of_address(host)));
        });
    }

    #[test]
    fn http_accepts_only_what_a_listener_accepts() {
        let local = IpAddr::from([127, 0, 0, 1]);
        let remote = IpAddr::from([10, 0, 0, 1]);
        let is_open = |config: &BrokerConfig| {
            [local, remote].map(|host| AuthPolicy::of_http(config, host, false).accepts_anonymous)
        };
        let mut config = BrokerConfig::default();
        config.listeners.kafka.bind.set_ip(local);
        let open = config.listeners.kafka.clone();
        assert_eq!(is_open(&config), [true, true]);
        config.listeners.kafka.auth = vec!["password".to_owned()];
        assert_eq!(is_open(&config), [false, false]);
        config.listeners.others.insert("tools".to_owned(), open);
        assert_eq!(is_open(&config), [true, false]);

        config.listeners.kafka.tls.client_ca = Some("ca.pem".into());
        assert!(!AuthPolicy::of_http(&config, remote, false).accepts_passwords);
        assert!(AuthPolicy::of_http(&config, remote, true).accepts_passwords);
    }
}
