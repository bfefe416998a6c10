//! Keeps other accounts of the machine out of a data directory.

use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

use super::{aside, take};

const GROUP: u32 = 0o070;
const OTHERS: u32 = 0o007;

/// Restricts a locked data directory, and each entry that holds keys or users. The entries matter if the directory
/// belongs to another user, as a mounted volume may.
pub(super) fn restrict_all(directory: &Path) {
    // Root may open the store of a user who can reach it only through these permissions.
    if !fs::metadata(directory.join(take::LOCK)).is_ok_and(|lock| is_own(&lock)) {
        return;
    }
    restrict(directory);
    for entry in fs::read_dir(directory).into_iter().flatten().flatten() {
        if aside::holds_data(&entry.file_name()) {
            restrict(&entry.path());
        }
    }
}

/// Makes a world-accessible path private to its owner. Access for the group alone is deliberate, and stays.
pub(super) fn restrict(path: &Path) {
    let Some(found) = fs::metadata(path).ok().filter(|found| is_own(found) && found.mode() & OTHERS != 0) else {
        return;
    };
    if let Err(error) = fs::set_permissions(path, Permissions::from_mode(found.mode() & !(GROUP | OTHERS))) {
        log::warn!("{} is accessible to all users, and its mode cannot be changed: {error}", path.display());
    }
}

fn is_own(found: &fs::Metadata) -> bool {
    found.uid() == rustix::process::geteuid().as_raw()
}
