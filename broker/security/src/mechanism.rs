//! The steps of the SASL mechanisms: PLAIN (RFC 4616), SCRAM (RFC 5802) and OAUTHBEARER (RFC 7628).

use varve_config::KafkaListenerConfig;
use varve_protocol::codec::Secret;
use varve_protocol::scram::{ClientFirst, ScramMechanism, ServerExchange};
use varve_runtime::random;

use super::authority::{Proof, Refusal};
use super::caller::Caller;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mechanism {
    Plain,
    Scram(ScramMechanism),
    OAuthBearer,
}

/// Which message of the client comes next.
#[derive(Debug)]
pub(super) enum Step {
    First,
    ScramProof(Box<ServerExchange>, Proof),
    /// The client must confirm the error before the login fails.
    Confirmation(Refusal),
}

/// The result of one step, with the message for the client.
#[derive(Debug)]
pub(super) enum Progress {
    Continues(Step, Vec<u8>),
    Proven(Proof, Vec<u8>),
}

impl Mechanism {
    pub(crate) fn of_listener(listener: &KafkaListenerConfig) -> Vec<Self> {
        let scram = [ScramMechanism::Sha256, ScramMechanism::Sha512].map(Self::Scram);
        let all = std::iter::once(Self::Plain).chain(scram).chain([Self::OAuthBearer]);
        all.filter(|mechanism| listener.accepts_mechanism(mechanism.name())).collect()
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Plain => "PLAIN",
            Self::Scram(mechanism) => mechanism.name(),
            Self::OAuthBearer => "OAUTHBEARER",
        }
    }

    pub(super) async fn advance(
        self,
        caller: &Caller,
        step: Step,
        message: &[u8],
    ) -> Result<Progress, Refusal> {
        let security = &caller.security;
        match (step, self) {
            (Step::First, Self::Plain) => {
                let (user, password) = parse_plain(message)?;
                let proof = security.check_password(user, password, caller.host).await?;
                Ok(Progress::Proven(proof, Vec::new()))
            }
            (Step::First, Self::Scram(mechanism)) => {
                let first = ClientFirst::parse(message).map_err(|error| Refusal::new("", error))?;
                let (credential, user_id) = security.credential(&first.user, Some(mechanism));
                let claimed = Proof { user: first.user.clone(), user_id, ..Proof::default() };
                let (exchange, challenge) = first.challenge(credential, random::id());
                Ok(Progress::Continues(Step::ScramProof(Box::new(exchange), claimed), challenge))
            }
            (Step::ScramProof(exchange, claimed), _) => match exchange.finish(message) {
                Ok(signature) => Ok(Progress::Proven(claimed, signature)),
                Err(error) => Err(Refusal::new(&claimed.user, error)),
            },
            (Step::First, Self::OAuthBearer) => {
                let (authzid, token) = parse_bearer(message)
                    .ok_or_else(|| Refusal::new("", "invalid OAUTHBEARER message"))?;
                match security.check_token(token).await {
                    Ok(proof) if authzid.is_empty() || authzid == proof.user => {
                        Ok(Progress::Proven(proof, Vec::new()))
                    }
                    Ok(proof) => Err(Refusal::new(&proof.user, OTHER_AUTHZID)),
                    Err(refusal) => {
                        Ok(Progress::Continues(Step::Confirmation(refusal), INVALID_TOKEN.into()))
                    }
                }
            }
            (Step::Confirmation(refusal), _) => Err(refusal),
        }
    }
}

const OTHER_AUTHZID: &str = "the authorization ID differs from the user";
const INVALID_TOKEN: &str = r#"{"status":"invalid_token"}"#;

/// Reads `AUTHZID NUL USER NUL PASSWORD`.
fn parse_plain(message: &[u8]) -> Result<(&str, Secret), Refusal> {
    let parts: Vec<&[u8]> = message.splitn(4, |byte| *byte == 0).collect();
    let invalid = || Refusal::new("", "invalid PLAIN message: expected a user and a password");
    let [authzid, user @ [_, ..], password @ [_, ..]] = parts[..] else { return Err(invalid()) };
    let name = std::str::from_utf8(user).map_err(|_| invalid())?;
    if !authzid.is_empty() && authzid != user {
        return Err(Refusal::new(name, OTHER_AUTHZID));
    }
    Ok((name, Secret::new(password)))
}

/// Reads `n,[a=AUTHZID],^Aauth=Bearer TOKEN^A[KEY=VALUE^A…]^A`.
fn parse_bearer(message: &[u8]) -> Option<(&str, &str)> {
    let (header, pairs) =
        std::str::from_utf8(message).ok()?.strip_suffix("\x01\x01")?.split_once(",\x01")?;
    let authzid = header.strip_prefix("n,")?;
    let authzid = if authzid.is_empty() { authzid } else { authzid.strip_prefix("a=")? };
    let (scheme, token) =
        pairs.split('\x01').find_map(|pair| pair.strip_prefix("auth="))?.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then_some((authzid, token.trim_start()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_cannot_act_for_another_user() {
        for message in ["\0ann\0pw", "ann\0ann\0pw"] {
            assert_eq!(parse_plain(message.as_bytes()), Ok(("ann", Secret::new("pw"))));
        }
        for message in ["", "admin\0ann\0pw", "\0\0pw", "\0ann\0", "\0ann\0pw\0"] {
            assert!(parse_plain(message.as_bytes()).is_err(), "{message:?}");
        }
    }

    #[test]
    fn bearer_messages_may_have_extensions() {
        assert_eq!(parse_bearer(b"n,,\x01auth=Bearer t\x01\x01"), Some(("", "t")));
        assert_eq!(
            parse_bearer(b"n,a=ann,\x01a=b\x01auth=bearer t\x01c=d\x01\x01"),
            Some(("ann", "t"))
        );
        assert_eq!(parse_bearer(b"n,,\x01auth=Basic t\x01\x01"), None);
        assert_eq!(parse_bearer(b"\x01"), None);
    }
}
