//! SCRAM-SHA-256 and SCRAM-SHA-512: the stored credential, and both sides of the exchange.
//!
//! ```text
//! client: n,,n=USER,r=NONCE
//! server: r=NONCE+MORE,s=SALT,i=ITERATIONS
//! client: c=biws,r=NONCE+MORE,p=PROOF
//! server: v=SIGNATURE
//! ```
//! Source: RFC 5802, RFC 7677. As in Kafka, there is no SASLprep and no channel binding.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::{digest, hmac, pbkdf2};
use subtle::ConstantTimeEq as _;
use thiserror::Error;

use crate::codec::{DecodeError, EncodeError, Field, NEVER, Reader, Secret, Writer, message};

/// The numbers of iterations that Kafka accepts.
pub const ITERATIONS: RangeInclusive<i32> = 4_096..=16_384;
/// A client refuses more, because a server could keep it busy for minutes.
const CLIENT_ITERATIONS_MAX: i32 = 1 << 20;

/// A hash function for SCRAM.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ScramMechanism {
    /// SCRAM-SHA-256.
    Sha256 = 1,
    /// SCRAM-SHA-512.
    Sha512 = 2,
}

impl ScramMechanism {
    /// Both mechanisms.
    pub const ALL: [Self; 2] = [Self::Sha256, Self::Sha512];

    /// The mechanism with this code on the wire (KIP-554).
    #[must_use]
    pub fn from_code(code: i8) -> Option<Self> {
        Self::ALL.into_iter().find(|mechanism| *mechanism as i8 == code)
    }

    /// The name in a SASL handshake.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Sha256 => "SCRAM-SHA-256",
            Self::Sha512 => "SCRAM-SHA-512",
        }
    }

    /// Derives the salted password, which is as secret as the password. Takes milliseconds.
    #[must_use]
    pub fn salt_password(self, password: &[u8], salt: &[u8], iterations: i32) -> Secret {
        let algorithm = match self {
            Self::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            Self::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let iterations = NonZeroU32::new(iterations.unsigned_abs()).unwrap_or(NonZeroU32::MIN);
        let mut salted = vec![0; self.digest().output_len()];
        pbkdf2::derive(algorithm, iterations, salt, password, &mut salted);
        Secret::new(salted)
    }

    fn algorithm(self) -> hmac::Algorithm {
        match self {
            Self::Sha256 => hmac::HMAC_SHA256,
            Self::Sha512 => hmac::HMAC_SHA512,
        }
    }

    fn digest(self) -> &'static digest::Algorithm {
        self.algorithm().digest_algorithm()
    }

    fn sign(self, key: &[u8], message: &[u8]) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(self.algorithm(), key), message)
    }
}

impl Field for ScramMechanism {
    fn decode(reader: &mut Reader, _: i16, _: bool) -> Result<Self, DecodeError> {
        let position = reader.position();
        let found = i8::decode(reader, 0, false)?;
        Self::from_code(found).ok_or(DecodeError::UnknownVariant { position, found })
    }

    fn encode(&self, writer: &mut Writer, _: i16, _: bool) -> Result<(), EncodeError> {
        (*self as i8).encode(writer, 0, false)
    }
}

message! {
    /// What a server stores about a password. It is not enough to log in.
    #[derive(Eq)]
    pub struct Credential, versions 0..=0, flexible NEVER {
        /// The hash function.
        mechanism: ScramMechanism = ScramMechanism::Sha256, 0..;
        /// Within [`ITERATIONS`].
        iterations: i32 = *ITERATIONS.start(), 0..;
        /// The salt of the password.
        salt: Secret = Secret::default(), 0..;
        /// Verifies the client.
        stored_key: Secret = Secret::default(), 0..;
        /// Proves to the client that the server has the credential.
        server_key: Secret = Secret::default(), 0..;
    }
}

impl Credential {
    /// The credential for a salted password.
    #[must_use]
    pub fn new(mechanism: ScramMechanism, salt: Secret, iterations: i32, salted: &Secret) -> Self {
        let client_key = mechanism.sign(salted.expose(), b"Client Key");
        let stored_key = Secret::new(digest::digest(mechanism.digest(), client_key.as_ref()));
        let server_key = Secret::new(mechanism.sign(salted.expose(), b"Server Key"));
        Self { mechanism, iterations, salt, stored_key, server_key }
    }

    /// A credential that no password matches, for a user that does not exist. Its salt depends only
    /// on `secret`, the mechanism and the name, so a client cannot tell it from a real one.
    #[must_use]
    pub fn decoy(mechanism: ScramMechanism, user: &str, secret: &Secret) -> Self {
        let salt = Secret::new(&mechanism.sign(secret.expose(), user.as_bytes()).as_ref()[..16]);
        Self { mechanism, salt, ..Self::default() }
    }

    /// Whether it belongs to this password. Takes milliseconds.
    #[must_use]
    pub fn has_password(&self, password: &[u8]) -> bool {
        let salted = self.mechanism.salt_password(password, self.salt.expose(), self.iterations);
        let found = Self::new(self.mechanism, Secret::default(), self.iterations, &salted);
        found.stored_key.expose().ct_eq(self.stored_key.expose()).into()
    }
}

/// Why an exchange has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ScramError {
    /// A message does not follow RFC 5802, or does not belong to this exchange.
    #[error("invalid SCRAM message: {0}")]
    Malformed(&'static str),
    /// The client does not have the password.
    #[error("wrong user name or password")]
    WrongProof,
    /// The server does not have the credential.
    #[error("the broker failed to prove that it has the credential of this user")]
    WrongSignature,
}

/// The first message of a client.
#[derive(Debug)]
pub struct ClientFirst {
    /// The name of the user.
    pub user: String,
    header: String,
    bare: String,
    nonce: String,
}

impl ClientFirst {
    /// Reads the message.
    ///
    /// # Errors
    /// [`ScramError::Malformed`].
    pub fn parse(message: &[u8]) -> Result<Self, ScramError> {
        let text = as_text(message)?;
        let mut parts = text.splitn(3, ',');
        let (Some("n" | "y"), Some(authzid), Some(bare)) =
            (parts.next(), parts.next(), parts.next())
        else {
            return Err(ScramError::Malformed("expected a header without channel binding"));
        };
        let [name, nonce] = attributes(bare, ["n=", "r="])?;
        if !authzid.is_empty() && authzid.strip_prefix("a=") != Some(name) {
            return Err(ScramError::Malformed("the authorization ID differs from the user"));
        }
        if bare.split(',').any(|extension| extension == "tokenauth=true") {
            return Err(ScramError::Malformed("delegation tokens are not supported"));
        }
        if name.split('=').skip(1).any(|rest| !rest.starts_with("2C") && !rest.starts_with("3D")) {
            return Err(ScramError::Malformed("the user name has an invalid escape"));
        }
        Ok(Self {
            user: name.replace("=2C", ",").replace("=3D", "="),
            header: text[..text.len() - bare.len()].to_owned(),
            bare: bare.to_owned(),
            nonce: nonce.to_owned(),
        })
    }

    /// Returns the state of the server, and its first message. `random` must be unpredictable.
    #[must_use]
    pub fn challenge(self, credential: Credential, random: u128) -> (ServerExchange, Vec<u8>) {
        let nonce = format!("{}{random:032x}", self.nonce);
        let salt = STANDARD.encode(credential.salt.expose());
        let first = format!("r={nonce},s={salt},i={}", credential.iterations);
        let message = first.clone().into_bytes();
        (ServerExchange { client: self, credential, nonce, first }, message)
    }
}

/// A server that waits for the proof of the client.
#[derive(Debug)]
pub struct ServerExchange {
    client: ClientFirst,
    credential: Credential,
    nonce: String,
    first: String,
}

impl ServerExchange {
    /// Verifies the last message of the client, and returns the last message of the server.
    ///
    /// # Errors
    /// [`ScramError::Malformed`], [`ScramError::WrongProof`].
    pub fn finish(&self, message: &[u8]) -> Result<Vec<u8>, ScramError> {
        let without_proof = as_text(message)?.rsplit_once(",p=");
        let (signed, proof) = without_proof.ok_or(ScramError::Malformed("there is no proof"))?;
        let [binding, nonce] = attributes(signed, ["c=", "r="])?;
        if binding != STANDARD.encode(&self.client.header) {
            return Err(ScramError::Malformed("the header has changed"));
        }
        // Before version 2.6.1, librdkafka sends its own nonce twice. The proof covers that too.
        if nonce != self.nonce && nonce.strip_prefix(&self.client.nonce) != Some(&self.nonce) {
            return Err(ScramError::Malformed("the nonce has changed"));
        }
        let Credential { mechanism, stored_key, server_key, .. } = &self.credential;
        let all = format!("{},{},{signed}", self.client.bare, self.first);
        let proof = decode(proof)?;
        let signature = mechanism.sign(stored_key.expose(), all.as_bytes());
        let found = digest::digest(mechanism.digest(), &xor(&proof, signature.as_ref()));
        let is_equal: bool = found.as_ref().ct_eq(stored_key.expose()).into();
        if !is_equal || proof.len() != signature.as_ref().len() {
            return Err(ScramError::WrongProof);
        }
        let signature = mechanism.sign(server_key.expose(), all.as_bytes());
        Ok(format!("v={}", STANDARD.encode(signature)).into_bytes())
    }
}

/// A client that waits for the challenge of the server.
#[derive(Debug)]
pub struct ClientExchange {
    mechanism: ScramMechanism,
    nonce: String,
    bare: String,
}

impl ClientExchange {
    /// Returns the state of the client, and its first message. `nonce` must be unpredictable text
    /// without a comma.
    #[must_use]
    pub fn start(mechanism: ScramMechanism, user: &str, nonce: String) -> (Self, Vec<u8>) {
        let bare = format!("n={},r={nonce}", user.replace('=', "=3D").replace(',', "=2C"));
        let message = format!("n,,{bare}").into_bytes();
        (Self { mechanism, nonce, bare }, message)
    }

    /// Returns the last message of the client, and the signature that the server must send. Takes
    /// milliseconds.
    ///
    /// # Errors
    /// [`ScramError::Malformed`].
    pub fn respond(
        &self,
        challenge: &[u8],
        password: &Secret,
    ) -> Result<(Vec<u8>, ServerSignature), ScramError> {
        let first = as_text(challenge)?;
        let mechanism = self.mechanism;
        let [nonce, salt, iterations] = attributes(first, ["r=", "s=", "i="])?;
        if !nonce.starts_with(&self.nonce) {
            return Err(ScramError::Malformed("the nonce has changed"));
        }
        let allowed = *ITERATIONS.start()..=CLIENT_ITERATIONS_MAX;
        let iterations = iterations.parse().ok().filter(|count| allowed.contains(count));
        let iterations =
            iterations.ok_or(ScramError::Malformed("too few or too many iterations"))?;
        let salted = mechanism.salt_password(password.expose(), &decode(salt)?, iterations);
        let keys = Credential::new(mechanism, Secret::default(), iterations, &salted);
        let signed = format!("c=biws,r={nonce}");
        let all = format!("{},{first},{signed}", self.bare);
        let client_key = mechanism.sign(salted.expose(), b"Client Key");
        let signature = mechanism.sign(keys.stored_key.expose(), all.as_bytes());
        let proof = STANDARD.encode(xor(client_key.as_ref(), signature.as_ref()));
        let expected = Secret::new(mechanism.sign(keys.server_key.expose(), all.as_bytes()));
        Ok((format!("{signed},p={proof}").into_bytes(), ServerSignature(expected)))
    }
}

/// What the last message of the server must contain.
#[derive(Debug)]
pub struct ServerSignature(Secret);

impl ServerSignature {
    /// Checks the last message of the server.
    ///
    /// # Errors
    /// [`ScramError::Malformed`], [`ScramError::WrongSignature`].
    pub fn verify(&self, message: &[u8]) -> Result<(), ScramError> {
        let [signature] = attributes(as_text(message)?, ["v="])?;
        let is_equal: bool = decode(signature)?.ct_eq(self.0.expose()).into();
        is_equal.then_some(()).ok_or(ScramError::WrongSignature)
    }
}

fn as_text(message: &[u8]) -> Result<&str, ScramError> {
    std::str::from_utf8(message).map_err(|_| ScramError::Malformed("it is not UTF-8"))
}

/// The values of the first attributes, which must have these names. Later ones are extensions.
fn attributes<'a, const N: usize>(
    text: &'a str,
    names: [&str; N],
) -> Result<[&'a str; N], ScramError> {
    let mut parts = text.split(',');
    let values = names
        .map(|name| parts.next().and_then(|attribute| attribute.strip_prefix(name)).unwrap_or(""));
    if values.contains(&"") {
        Err(ScramError::Malformed("an attribute is missing"))
    } else {
        Ok(values)
    }
}

fn decode(text: &str) -> Result<Vec<u8>, ScramError> {
    STANDARD.decode(text).map_err(|_| ScramError::Malformed("a value is not Base64"))
}

fn xor(left: &[u8], right: &[u8]) -> Vec<u8> {
    left.iter().zip(right).map(|(left, right)| left ^ right).collect()
}

#[cfg(test)]
mod tests {
    use super::ScramMechanism::{Sha256, Sha512};
    use super::*;

    fn server(mechanism: ScramMechanism, first: &[u8]) -> (ServerExchange, Vec<u8>) {
        let salted = mechanism.salt_password(b"pencil", b"salt", 4_096);
        let credential = Credential::new(mechanism, Secret::new("salt"), 4_096, &salted);
        assert!(credential.has_password(b"pencil") && !credential.has_password(b"pen"));
        ClientFirst::parse(first).unwrap().challenge(credential, 7)
    }

    #[test]
    fn the_client_follows_the_example_of_rfc_7677() {
        let (client, first) = ClientExchange::start(Sha256, "user", "rOprNGfwEbeRWgbNEkqO".into());
        assert_eq!(first, b"n,,n=user,r=rOprNGfwEbeRWgbNEkqO");
        let nonce = "r=rOprNGfwEbeRWgbNEkqO%hvYDpWUa2RaTCAfuxFIlj)hNlF$k0";
        let challenge = format!("{nonce},s=W22ZaJ0SNY7soEsUEjb6gQ==,i=4096");
        let (last, signature) =
            client.respond(challenge.as_bytes(), &Secret::new("pencil")).unwrap();
        let proof = "p=dHzbZapWIk4jUhN+Ute9ytag9zjfMHgsqmmiz7AndVQ=";
        assert_eq!(last, format!("c=biws,{nonce},{proof}").as_bytes());
        assert_eq!(signature.verify(b"v=6rriTRBi23WpRR/wtup+mMhUZUn/dB5nLTJRsjl95G4="), Ok(()));
        assert_eq!(signature.verify(b"v=AAAA"), Err(ScramError::WrongSignature));
    }

    #[test]
    fn only_the_password_completes_an_exchange() {
        for mechanism in [Sha256, Sha512] {
            let (client, first) = ClientExchange::start(mechanism, "a,=2C", "abc".into());
            let (server, challenge) = server(mechanism, &first);
            assert_eq!(server.client.user, "a,=2C");
            let (last, signature) = client.respond(&challenge, &Secret::new("pencil")).unwrap();
            assert_eq!(signature.verify(&server.finish(&last).unwrap()), Ok(()));
            let (wrong, _) = client.respond(&challenge, &Secret::new("pen")).unwrap();
            assert_eq!(server.finish(&wrong), Err(ScramError::WrongProof));
        }
    }

    /// CVE-2024-56128 and redpanda#3015.
    #[test]
    fn a_matching_proof_does_not_excuse_another_nonce_or_header() {
        let (server, challenge) = server(Sha256, b"n,,n=user,r=abc");
        let finish = |signed: String| {
            let all = format!("n=user,r=abc,{},{signed}", as_text(&challenge).unwrap());
            let salted = Sha256.salt_password(b"pencil", b"salt", 4_096);
            let signature = Sha256.sign(server.credential.stored_key.expose(), all.as_bytes());
            let proof =
                xor(Sha256.sign(salted.expose(), b"Client Key").as_ref(), signature.as_ref());
            server.finish(format!("{signed},p={}", STANDARD.encode(proof)).as_bytes()).is_ok()
        };
        let nonce = &server.nonce;
        assert!(finish(format!("c=biws,r={nonce}")));
        assert!(finish(format!("c=biws,r=abc{nonce}")));
        assert!(!finish(format!("c=biws,r=x{nonce}")));
        assert!(!finish("c=biws,r=abc".to_owned()));
        assert!(!finish(format!("c=eSws,r={nonce}")));
    }

    #[test]
    fn invalid_first_messages_are_rejected() {
        assert!(ClientFirst::parse(b"n,a=user,n=user,r=abc,unknown=1").is_ok());
        for message in ["", "n,,", "p=tls,,n=a,r=b", "n,a=root,n=a,r=b", "n,,n=a=,r=b", "n,,n=a,r="]
        {
            assert!(ClientFirst::parse(message.as_bytes()).is_err(), "{message}");
        }
    }
}
