//! AlterUserScramCredentials (API key 51). Sets and deletes passwords (KIP-554).

use crate::codec::{Secret, message};

message! {
    /// Sets and deletes passwords.
    pub struct AlterUserScramCredentialsRequest, versions 0..=0, flexible 0 {
        deletions: Vec<ScramCredentialDeletion> = Vec::new(), 0..;
        upsertions: Vec<ScramCredentialUpsertion> = Vec::new(), 0..;
    }

    /// Part of [`AlterUserScramCredentialsRequest`].
    pub struct ScramCredentialDeletion, versions 0..=0, flexible 0 {
        name: String = String::new(), 0..;
        mechanism: i8 = 0, 0..;
    }

    /// Part of [`AlterUserScramCredentialsRequest`].
    pub struct ScramCredentialUpsertion, versions 0..=0, flexible 0 {
        name: String = String::new(), 0..;
        mechanism: i8 = 0, 0..;
        iterations: i32 = 0, 0..;
        salt: Secret = Secret::default(), 0..;
        salted_password: Secret = Secret::default(), 0..;
    }

    /// The response to [`AlterUserScramCredentialsRequest`].
    pub struct AlterUserScramCredentialsResponse, versions 0..=0, flexible 0 {
        throttle_time_ms: i32 = 0, 0..;
        results: Vec<AlterUserScramCredentialsResult> = Vec::new(), 0..;
    }

    /// Part of [`AlterUserScramCredentialsResponse`].
    pub struct AlterUserScramCredentialsResult, versions 0..=0, flexible 0 {
        user: String = String::new(), 0..;
        error_code: i16 = 0, 0..;
        error_message: Option<String> = None, 0..;
    }
}

#[cfg(feature = "scram")]
impl ScramCredentialUpsertion {
    /// Salts a password. `random` must be unpredictable. Takes milliseconds.
    #[must_use]
    pub fn of_password(
        name: &str,
        mechanism: crate::scram::ScramMechanism,
        password: &Secret,
        random: u128,
    ) -> Self {
        let salt = random.to_be_bytes();
        let iterations = *crate::scram::ITERATIONS.start();
        Self {
            name: name.to_owned(),
            mechanism: mechanism as i8,
            iterations,
            salt: Secret::new(salt),
            salted_password: mechanism.salt_password(password.expose(), &salt, iterations),
        }
    }
}
