//! Names the file of a key, a certificate or a token in an error.

use std::path::Path;

/// The path, if the file exists. Otherwise it may be the secret itself, and only the deepest
/// directory that exists is shown.
pub(super) fn printable_path(path: &Path) -> String {
    if path.symlink_metadata().is_ok() {
        return path.display().to_string();
    }
    let directory = path.ancestors().find(|ancestor| ancestor.is_dir()).unwrap_or(Path::new("."));
    directory.join("***").display().to_string()
}
