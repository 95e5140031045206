//! The files with keys, certificates and passwords.
//!
//! An operator may give the content of such a file in place of its path, and nothing in the text
//! tells the two apart. So a path is printed only if its file exists. Certificates count too,
//! because one PEM file can also hold the private key.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use crate::value::{ConfigValue, Raw};

/// A credential file does not exist, or is in a directory that this user may not search.
#[derive(Debug)]
pub struct MissingFile {
    /// The key, the variable or the option that has the path.
    setting: String,
    /// The deepest directory of the path that exists.
    directory: PathBuf,
    cause: io::Error,
}

impl fmt::Display for MissingFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { setting, directory, cause } = self;
        write!(
            f,
            "failed to read the file of {setting} below {}: {cause}; the value must be a path, and \
             is not shown because it may be a secret",
            directory.display()
        )
    }
}

impl std::error::Error for MissingFile {}

/// Checks that a credential file exists. After that, errors may print its path.
///
/// # Errors
/// [`MissingFile`], which names `setting` instead of the path.
pub fn require_file(setting: &str, path: &Path) -> Result<(), MissingFile> {
    let Err(cause) = path.symlink_metadata() else { return Ok(()) };
    let path = std::path::absolute(path).unwrap_or_default();
    let directory = path.ancestors().find(|ancestor| ancestor.is_dir()).unwrap_or(Path::new("."));
    Err(MissingFile { setting: setting.to_owned(), directory: directory.to_owned(), cause })
}

/// Whether the value of this key is the path of a credential file.
pub(crate) fn is_credential_key(key: &str) -> bool {
    let name = key.rsplit('.').next().unwrap_or(key);
    ["ca", "cert", "client_ca", "crl", "key"].contains(&name) || name.ends_with("password_file")
}

/// Takes the value of a credential key in TOML. Hides the part of the path that does not exist.
pub(crate) fn printable_path(key: &str, value: &str) -> String {
    let Ok(toml::Value::String(text)) = value.parse() else { return value.to_owned() };
    let path = Option::<PathBuf>::read(&Raw::Text(text)).flatten();
    match path.map(|path| require_file(key, &path)) {
        Some(Err(missing)) => missing.directory.join("***").show(),
        None | Some(Ok(())) => value.to_owned(),
    }
}
