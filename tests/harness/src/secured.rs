//! Brokers whose clients log in with a password.

use std::path::Path;

use varve_protocol::acl::Acl;
use varve_protocol::codec::Secret;
use varve_protocol::messages::alter_user_scram_credentials::ScramCredentialUpsertion;
use varve_protocol::messages::{AlterUserScramCredentialsRequest, CreateAclsRequest};
use varve_protocol::scram::ScramMechanism;

use crate::connection::Connection;
use crate::process::BrokerProcess;

pub const ADMIN: &str = "admin";
/// The password of all users.
pub const PASSWORD: &str = "correct-horse";

/// The settings for passwords and ACLs. Writes the password of the administrator to `folder`.
///
/// # Panics
/// If it cannot.
pub fn password_settings(folder: &Path) -> [(&'static str, String); 2] {
    let file = folder.join("admin-password");
    std::fs::create_dir_all(folder)
        .and_then(|()| std::fs::write(&file, PASSWORD))
        .expect("the folder can be written to");
    [
        ("listeners.kafka.auth", r#"["password"]"#.to_owned()),
        ("security.admin_password_file", format!("{file:?}")),
    ]
}

/// Starts a broker with [`password_settings`] and these further ones.
pub fn start(folder: &Path, further: &[(&str, &str)]) -> BrokerProcess {
    let own = password_settings(folder);
    let own = own
        .iter()
        .map(|(key, value)| (*key, value.as_str()))
        .filter(|(key, _)| further.iter().all(|(other, _)| other != key));
    BrokerProcess::start(folder, &own.chain(further.iter().copied()).collect::<Vec<_>>())
}

/// # Panics
/// If the login fails.
pub fn log_in(broker: &BrokerProcess, user: &str) -> Connection {
    let mut connection = broker.connect();
    connection.log_in(user, PASSWORD).expect("the user exists");
    connection
}

/// # Panics
/// If the broker rejects it.
pub fn set_password(admin: &mut Connection, user: &str) {
    for mechanism in ScramMechanism::ALL {
        let upsertions = vec![ScramCredentialUpsertion::of_password(
            user,
            mechanism,
            &Secret::new(PASSWORD),
            rand::random(),
        )];
        let response =
            admin.call(0, &AlterUserScramCredentialsRequest { upsertions, deletions: Vec::new() });
        assert_eq!(response.expect("a response").results[0].error_code, 0);
    }
}

/// # Panics
/// If the broker rejects one.
pub fn create_acls(admin: &mut Connection, acls: impl IntoIterator<Item = Acl>) {
    let creations = acls.into_iter().map(Acl::into_wire).collect();
    let response = admin.call(2, &CreateAclsRequest { creations }).expect("a response");
    assert!(response.results.iter().all(|result| result.error_code == 0), "{response:?}");
}
