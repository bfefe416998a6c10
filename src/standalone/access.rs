//! Applies the directives about users and commands. A start stores the [`users`] that they define.

mod users;

use std::sync::Arc;

use kv_redis::acl::Settings;

use self::users::Applied;
pub use self::users::{APPLIED, configure};
use super::directory::Directory;
use super::options::Options;

pub fn settings(options: &Options, directory: &Arc<Directory>) -> Settings {
    let parser = options.acl_parser();
    // `configure` reports the error.
    let users = options.access.definitions(&parser).unwrap_or_default();
    let own = options.access.clone();
    let on_password_set = Some(users::password_recorder(directory.clone()));
    let directory = directory.clone();
    let record = move || {
        if let Ok(definitions) = own.definitions(&parser) {
            Applied::of(&definitions, &parser).write(&directory);
        }
    };
    Settings { users, on_file_applied: Some(Arc::new(record)), on_password_set, ..options.access.settings.clone() }
}
