//! Verifies JSON Web Tokens (RFC 7519) with the public keys of their issuer (RFC 7517).
//!
//! The key decides which algorithms are possible. A token cannot bring a key or name a place for one.

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};
use serde_json::Value;
use thiserror::Error;
use varve_protocol::vocabulary::TimestampMs;

/// By how many seconds the clocks of the issuer and the broker may differ.
const SKEW_SECONDS: f64 = 30.0;
/// Each role costs time in each request.
const ROLES_MAX: usize = 256;

/// What a token must have.
#[derive(Clone, Debug)]
pub(super) struct Expected {
    pub(super) issuer: String,
    /// One of them is enough.
    pub(super) audiences: Vec<String>,
    pub(super) audience_claim: String,
    pub(super) user_claim: String,
    pub(super) roles_claim: String,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Verified {
    pub(super) user: String,
    pub(super) roles: Vec<String>,
    /// At least a second.
    pub(super) lifetime: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub(super) enum TokenError {
    #[error("the token is not a signed JWT")]
    Malformed,
    #[error(
        "the broker has no key of security.oidc.issuer for this token; security.oidc.jwks_url must \
         have its RSA, P-256, P-384 or Ed25519 key, and varve cluster health says if it cannot be fetched"
    )]
    UnknownKey,
    #[error("the signature of the token is wrong")]
    Signature,
    #[error("the claim iss of the token differs from security.oidc.issuer")]
    Issuer,
    #[error(
        "the token has no audience; set security.oidc.audience_claim to a claim that names the \
         application, such as client_id"
    )]
    NoAudience,
    #[error(
        "the token is for another application; request one for an audience in \
         security.oidc.audience"
    )]
    Audience,
    #[error("the token has expired, or has no claim exp")]
    Expired,
    #[error("the token is not valid yet")]
    Early,
    #[error("the token lacks the claim of security.oidc.user_claim")]
    NoUser,
    #[error(
        "the token has more than {ROLES_MAX} roles; remove some, or change security.oidc.roles_claim"
    )]
    TooManyRoles,
}

/// A public key for signatures.
#[derive(Debug)]
pub(super) struct Key {
    id: Option<String>,
    /// If the key names one.
    algorithm: Option<String>,
    material: Material,
}

#[derive(Debug)]
enum Material {
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    /// A curve has one algorithm, given by its name.
    Curve(&'static str, UnparsedPublicKey<Vec<u8>>),
}

/// The usable keys of a JSON Web Key Set.
pub(super) fn parse_keys(set: &Value) -> Vec<Key> {
    set["keys"].as_array().into_iter().flatten().filter_map(Key::parse).collect()
}

impl Key {
    fn parse(key: &Value) -> Option<Self> {
        let bytes =
            |name: &str| URL_SAFE_NO_PAD.decode(key[name].as_str()?.trim_end_matches('=')).ok();
        // Some providers put a zero before a number, as Java does.
        let number = |name| {
            bytes(name).map(|bytes| bytes.into_iter().skip_while(|byte| *byte == 0).collect())
        };
        let point = || Some([vec![4], bytes("x")?, bytes("y")?].concat());
        let curve = |name, algorithm, bytes| {
            Material::Curve(name, UnparsedPublicKey::new(algorithm, bytes))
        };
        let material = match (key["kty"].as_str()?, key["crv"].as_str()) {
            _ if key["use"].as_str().is_some_and(|purpose| purpose != "sig") => return None,
            ("RSA", _) => {
                Material::Rsa(RsaPublicKeyComponents { n: number("n")?, e: number("e")? })
            }
            ("EC", Some("P-256")) => curve("ES256", &signature::ECDSA_P256_SHA256_FIXED, point()?),
            ("EC", Some("P-384")) => curve("ES384", &signature::ECDSA_P384_SHA384_FIXED, point()?),
            ("OKP", Some("Ed25519")) => curve("EdDSA", &signature::ED25519, bytes("x")?),
            _ => return None,
        };
        let text = |name: &str| key[name].as_str().map(str::to_owned);
        Some(Self { id: text("kid"), algorithm: text("alg"), material })
    }

    fn has_signed(&self, algorithm: &str, message: &[u8], signature: &[u8]) -> bool {
        if self.algorithm.as_ref().is_some_and(|own| own != algorithm) {
            return false;
        }
        let key = match &self.material {
            Material::Curve(name, key) => {
                return *name == algorithm && key.verify(message, signature).is_ok();
            }
            Material::Rsa(key) => key,
        };
        let padding = match algorithm {
            "RS256" => &signature::RSA_PKCS1_2048_8192_SHA256,
            "RS384" => &signature::RSA_PKCS1_2048_8192_SHA384,
            "RS512" => &signature::RSA_PKCS1_2048_8192_SHA512,
            "PS256" => &signature::RSA_PSS_2048_8192_SHA256,
            "PS384" => &signature::RSA_PSS_2048_8192_SHA384,
            "PS512" => &signature::RSA_PSS_2048_8192_SHA512,
            _ => return false,
        };
        key.verify(padding, message, signature).is_ok()
    }
}

pub(super) fn verify(
    token: &str,
    keys: &[Key],
    expected: &Expected,
    now: TimestampMs,
) -> Result<Verified, TokenError> {
    let claims = signed_claims(token, keys)?;
    let require = |condition: bool, error| condition.then_some(()).ok_or(error);
    require(claims["iss"] == *expected.issuer, TokenError::Issuer)?;
    let audience = claim(&claims, &expected.audience_claim);
    require(!audience.is_null(), TokenError::NoAudience)?;
    let is_expected = |found: &str| expected.audiences.iter().any(|known| known == found);
    require(strings(audience).any(is_expected), TokenError::Audience)?;
    let now = now.0 as f64 / 1_000.0;
    let remaining = claims["exp"].as_f64().ok_or(TokenError::Expired)? - now;
    require(remaining > -SKEW_SECONDS, TokenError::Expired)?;
    let has_begun = claims["nbf"].as_f64().is_some_and(|start| start <= now + SKEW_SECONDS);
    require(has_begun || claims["nbf"].is_null(), TokenError::Early)?;
    let user = claim(&claims, &expected.user_claim).as_str().ok_or(TokenError::NoUser)?;
    let roles: Vec<_> = strings(claim(&claims, &expected.roles_claim)).map(str::to_owned).collect();
    require(roles.len() <= ROLES_MAX, TokenError::TooManyRoles)?;
    let lifetime = Duration::from_secs_f64(remaining.clamp(1.0, u32::MAX.into()));
    Ok(Verified { user: user.to_owned(), roles, lifetime })
}

fn signed_claims(token: &str, keys: &[Key]) -> Result<Value, TokenError> {
    let decode = |part| URL_SAFE_NO_PAD.decode(part).map_err(|_| TokenError::Malformed);
    let json =
        |part| serde_json::from_slice::<Value>(&decode(part)?).map_err(|_| TokenError::Malformed);
    let (signed, signature) = token.rsplit_once('.').ok_or(TokenError::Malformed)?;
    let (header, claims) = signed.split_once('.').ok_or(TokenError::Malformed)?;
    let header = json(header)?;
    let signature = decode(signature)?;
    // `crit` names extensions that a verifier must understand.
    let algorithm =
        header["alg"].as_str().filter(|_| header["crit"].is_null() && !signature.is_empty());
    let algorithm = algorithm.ok_or(TokenError::Malformed)?;
    let id = header["kid"].as_str();
    let mut named = keys.iter().filter(|key| id.is_none() || key.id.as_deref() == id).peekable();
    named.peek().ok_or(TokenError::UnknownKey)?;
    match named.any(|key| key.has_signed(algorithm, signed.as_bytes(), &signature)) {
        true => json(claims),
        false => Err(TokenError::Signature),
    }
}

/// The name of a claim can have dots, such as `https://example.com/roles`. Otherwise they separate
/// nested objects.
fn claim<'a>(claims: &'a Value, path: &str) -> &'a Value {
    claims.get(path).unwrap_or_else(|| path.split('.').fold(claims, |object, name| &object[name]))
}

/// One string, or those of an array.
fn strings(value: &Value) -> impl Iterator<Item = &str> {
    value
        .as_array()
        .map_or(std::slice::from_ref(value), Vec::as_slice)
        .iter()
        .filter_map(Value::as_str)
}

#[cfg(test)]
mod tests {
    use ring::signature::{Ed25519KeyPair, KeyPair};
    use serde_json::json;

    use super::TokenError::*;
    use super::*;

    fn pair(seed: u8) -> Ed25519KeyPair {
        Ed25519KeyPair::from_seed_unchecked(&[seed; 32]).unwrap()
    }

    /// `changes` replace claims of a valid token. The broker has the key with seed 1.
    fn check(
        header: Value,
        changes: Value,
        sign: impl Fn(&[u8]) -> Vec<u8>,
    ) -> Result<Verified, TokenError> {
        let mut claims =
            json!({"iss": "i", "aud": ["x", "a"], "exp": 1_060, "sub": "u", "r": {"all": ["ops"]}});
        claims.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        let signed =
            [header, claims].map(|json| URL_SAFE_NO_PAD.encode(json.to_string())).join(".");
        let token = format!("{signed}.{}", URL_SAFE_NO_PAD.encode(sign(signed.as_bytes())));
        let key = |id, purpose, seed| json!({"kty": "OKP", "crv": "Ed25519", "kid": id, "use": purpose, "x": URL_SAFE_NO_PAD.encode(pair(seed).public_key())});
        let keys = parse_keys(
            &json!({"keys": [key("k", "sig", 1), key("e", "enc", 2), {"kty": "oct", "k": "AA"}]}),
        );
        let [issuer, audience_claim, user_claim, roles_claim] =
            ["i", "aud", "sub", "r.all"].map(str::to_owned);
        let audiences = vec!["a".to_owned(), "b".to_owned()];
        verify(
            &token,
            &keys,
            &Expected { issuer, audiences, audience_claim, user_claim, roles_claim },
            TimestampMs(1_000_000),
        )
    }

    fn by(seed: u8) -> impl Fn(&[u8]) -> Vec<u8> {
        move |message| pair(seed).sign(message).as_ref().to_vec()
    }

    /// Kafka CVE-2026-33557, Pulsar CVE-2021-22160.
    #[test]
    fn only_the_issuer_can_sign() {
        let valid = Verified {
            user: "u".into(),
            roles: vec!["ops".into()],
            lifetime: Duration::from_secs(60),
        };
        assert_eq!(check(json!({"alg": "EdDSA", "kid": "k"}), json!({}), by(1)), Ok(valid));
        let public = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, pair(1).public_key().as_ref());
        let with_public_key = |message: &[u8]| ring::hmac::sign(&public, message).as_ref().to_vec();
        assert_eq!(
            check(json!({"alg": "HS256", "kid": "k"}), json!({}), with_public_key),
            Err(Signature)
        );
        assert_eq!(check(json!({"alg": "none"}), json!({}), |_| Vec::new()), Err(Malformed));
        assert_eq!(check(json!({"alg": "none"}), json!({}), by(1)), Err(Signature));
        assert_eq!(check(json!({"alg": "EdDSA"}), json!({}), by(2)), Err(Signature));
        assert_eq!(check(json!({"alg": "EdDSA", "kid": "e"}), json!({}), by(2)), Err(UnknownKey));
        assert_eq!(
            check(json!({"alg": "EdDSA", "crit": ["b64"]}), json!({}), by(1)),
            Err(Malformed)
        );
    }

    /// Kafka CVE-2026-110952.
    #[test]
    fn issuer_audience_and_expiry_are_required() {
        for (changes, expected) in [
            (json!({"aud": "a", "exp": 971, "nbf": 1_030}), None),
            (json!({"exp": 1e300}), None),
            (json!({"iss": "other"}), Some(Issuer)),
            (json!({"iss": null}), Some(Issuer)),
            (json!({"aud": "other"}), Some(Audience)),
            (json!({"aud": "b"}), None),
            (json!({"aud": []}), Some(Audience)),
            (json!({"aud": null, "client_id": "a"}), Some(NoAudience)),
            (json!({"exp": 970}), Some(Expired)),
            (json!({"exp": null}), Some(Expired)),
            (json!({"nbf": 1_031}), Some(Early)),
            (json!({"sub": 7}), Some(NoUser)),
        ] {
            assert_eq!(
                check(json!({"alg": "EdDSA"}), changes.clone(), by(1)).err(),
                expected,
                "{changes}"
            );
        }
    }
}
