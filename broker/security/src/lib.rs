//! Who a client is, and what it may do.
//!
//! - `authority`: what all connections share. `auth_policy`: who is admitted.
//! - `login`: the SASL states of one connection. `mechanism`: the steps of PLAIN, SCRAM and
//!   OAUTHBEARER. `token`: verifies JWTs. `provider`: fetches their keys. `subject`: maps
//!   certificates to users.
//! - `caller`: who sends a request. `gate`: the checks of one request.
//! - `quotas`: counts what clients use. `tenants`: the memory and the calls of each user.
//! - `audit`: logins, denials and changes. `incidents`: the problems that clients have met.
#![forbid(unsafe_code)]

mod audit;
mod auth_policy;
mod authority;
mod caller;
mod gate;
pub mod incidents;
mod login;
mod mechanism;
mod provider;
mod quotas;
mod subject;
mod tenants;
mod token;

pub use audit::Audit;
pub use auth_policy::{AuthPolicy, Authentication};
pub use authority::{AclMode, Proof, Refusal, Security, SecurityFiles};
pub use caller::{CONSOLE_LISTENER, Caller, Principal, QuotaReservation, quota_client_id};
pub use gate::{Denial, Gate};
pub use login::{Login, SaslReply};
pub use provider::Provider;
pub use quotas::SHORT_THROTTLE_MAX;
pub use subject::PrincipalRules;
