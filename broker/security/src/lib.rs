//! Who a client is, and what it may do.
//!
//! Each module uses only those below it:
//!
//! ```text
//! login         the SASL states of one connection
//! mechanism     the steps of PLAIN, SCRAM and OAUTHBEARER
//! auth_policy   who is admitted
//! gate          the checks of one request
//! caller        who sends a request
//! authority     what all connections share
//! provider      fetches the keys of tokens
//! token         verifies JWTs
//! subject       maps certificates to users
//! quotas        counts what clients use
//! tenants       the memory and the calls of each user
//! audit         logins, denials and changes
//! incidents     the problems that clients have met
//! ```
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
