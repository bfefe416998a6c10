//! Paths in the configuration.

use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::{env, fs};

use super::complaint::Complaint;

/// Resolves `written` against `folder`. A leading `~` is the home directory, unless the literal path exists.
pub fn resolve(folder: &Path, written: &Path) -> PathBuf {
    let literal = folder.join(written);
    match (written.strip_prefix("~"), env::home_dir()) {
        (Ok(rest), Some(home)) if !literal.exists() => home.join(rest),
        _ => literal,
    }
}

/// Refuses a data directory that cannot be created, or a new one whose name looks like an unexpanded variable.
pub(super) fn check_data_dir(path: &Path) -> Result<(), Complaint> {
    for ancestor in path.ancestors() {
        let found = format!("{:?}", ancestor.display().to_string());
        match (fs::metadata(ancestor), ancestor.file_name().map(|name| name.to_string_lossy())) {
            (Ok(existing), _) if existing.is_dir() => break,
            (Ok(_), _) => return Err(Complaint::unexpected(format!("the file {found}"), "a directory")),
            (Err(_), Some(name)) if is_accidental(&name) => {
                let expected = "a path without variables, ~user or stray whitespace, none of which is interpreted; if \
                                the name is intended, create the directory first";
                return Err(Complaint::unexpected(found, expected));
            }
            (Err(_), _) => {}
        }
    }
    Ok(())
}

fn is_accidental(name: &str) -> bool {
    name.contains(['$', '%']) || name.contains("{{") || name.starts_with('~') || name.trim() != name
}

/// The name of the cluster that the store in `data_dir` has joined, if any. Opening the store reports a damaged file.
pub(super) fn joined_cluster(data_dir: &Path) -> Option<String> {
    let identity: toml::Table = fs::read_to_string(data_dir.join("store.toml")).ok()?.parse().ok()?;
    Some(identity.get("cluster")?.as_str()?.into())
}

/// The private key of a certificate file or directory, if its mode lets every user read it.
pub(super) fn exposed_key(certificates: &Path) -> Option<PathBuf> {
    let candidates = ["tls.key", "tls.pem", "privkey.pem"].map(|name| certificates.join(name));
    let is_exposed = |file: fs::Metadata| file.is_file() && file.permissions().mode() & 0o004 != 0;
    candidates.into_iter().chain([certificates.into()]).find(|path| fs::metadata(path).is_ok_and(is_exposed))
}
