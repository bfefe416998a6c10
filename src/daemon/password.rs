//! The sources of `resp.password` that suit a container: a variable, a mounted secret, or a generated file.

use std::env;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use kv_config::{Loader, Settings};
use kv_core::access::Users;
use kv_core::access::acl::{AclUser, DEFAULT_USER, Passwords};
use kv_node::NodeHandle;
use kv_node::runtime::env::now;
use kv_wire::access::Secret;
use tempfile::NamedTempFile;
use tokio::time::sleep;

/// It has no flag, because every user can see a process's arguments.
const KV_PASSWORD: &str = "KV_PASSWORD";
const ATTEMPT_TIME: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(50);

#[derive(Args, Debug)]
pub struct PasswordFlags {
    /// Read the password of the user `default` from this file; overrides KV_PASSWORD, which holds the password itself,
    /// and `resp.password`
    #[arg(long, global = true, value_name = "FILE", env = "KV_PASSWORD_FILE")]
    password_file: Option<PathBuf>,

    /// If no password is given, use the one in this file. If the file is missing, generate a password, keep it there
    /// and print it once
    #[arg(long, global = true, value_name = "FILE", env = "KV_GENERATE_PASSWORD")]
    generate_password: Option<PathBuf>,
}

#[derive(Debug, thiserror::Error)]
pub enum PasswordError {
    #[error("cannot read the password in {}: {}", .0.display(), .1)]
    Unreadable(PathBuf, #[source] io::Error),
    #[error("{} has no password; write one into it", .0.display())]
    Empty(PathBuf),
    #[error("cannot keep a password in {}: {}; make its directory writable, or set KV_PASSWORD", .0.display(), .1)]
    Unwritable(PathBuf, #[source] io::Error),
    #[error("KV_PASSWORD is not valid UTF-8; choose another password")]
    NotText,
}

impl PasswordFlags {
    /// Sets the password that the operator has given, if any.
    pub fn set_given(&self, loader: &mut Loader) -> Result<(), PasswordError> {
        if let Some(path) = &self.password_file {
            loader.set_text("resp.password", &read(path)?, "--password-file (KV_PASSWORD_FILE)");
        } else if let Some(password) = env::var_os(KV_PASSWORD).filter(|password| !password.is_empty()) {
            loader.set_text("resp.password", password.to_str().ok_or(PasswordError::NotText)?, KV_PASSWORD);
        }
        Ok(())
    }

    /// Applies `--generate-password`. It may write a file, so only a node that is about to run calls this.
    pub fn set_generated(&self, settings: &mut Settings) -> Result<Replaces, PasswordError> {
        let Some(path) = &self.generate_password else { return Ok(Replaces::Nothing) };
        if settings.node.resp.password.is_some() {
            return Ok(Replaces::AnyPassword);
        }
        let marker = path.with_added_extension("pending");
        if !path.exists() {
            // The marker comes first, because this start may fail before the password has taken effect.
            File::create(&marker).map_err(|error| PasswordError::Unwritable(path.clone(), error))?;
            let password = Secret::draw().0;
            write(path, &password).map_err(|error| PasswordError::Unwritable(path.clone(), error))?;
            // This bypasses the log, whose filter could drop the only notice. If nobody reads it, the file remains.
            _ = writeln!(
                io::stdout(),
                "Generated a password for the user default. It is printed only this once, and kept in {}:\n{password}",
                path.display()
            );
        }
        let password = read(path)?;
        settings.node.resp.password = Some(password);
        Ok(Replaces::AnyPasswordOnce { marker })
    }
}

/// Which stored state of the default user the configured password replaces at a start. `--generate-password` promises a
/// password, so it must not be defeated by an earlier `CONFIG SET requirepass`.
#[derive(Clone)]
pub enum Replaces {
    Nothing,
    /// A generated password replaces any stored one while its marker file exists. Later it applies only if the user has
    /// no password, so that it cannot come back after `CONFIG SET` has revoked it.
    AnyPasswordOnce {
        marker: PathBuf,
    },
    AnyPassword,
}

/// Returns the default user of a single node to the configured password, or else warns if that has no effect. It must
/// end before clients are admitted, because a Redis client stays logged in.
pub async fn enforce(node: NodeHandle, replaces: Replaces) {
    replace_stored(&node, &replaces).await;
    if let Replaces::AnyPasswordOnce { marker } = replaces
        && let Err(error) = fs::remove_file(&marker)
        && marker.exists()
    {
        log::warn!("each start undoes CONFIG SET requirepass until you delete {}: {error}", marker.display());
    }
}

async fn replace_stored(node: &NodeHandle, replaces: &Replaces) {
    let Some(password) = node.config.node.resp.password.clone() else { return };
    let stored = node.guard.current_users().default_user().clone();
    if !stored.is_on {
        log::warn!("resp.password admits no client, because an ACL rule has turned the user default off");
        return;
    }
    if stored.passwords == Passwords::Configured || node.guard.accepts_default_password(&Secret(password)) {
        return;
    }
    let is_replaced = match replaces {
        Replaces::Nothing => false,
        Replaces::AnyPasswordOnce { marker } => marker.exists() || stored.passwords == Passwords::Any,
        Replaces::AnyPassword => true,
    };
    // One member's restart must not undo a change for all of them.
    if !is_replaced || node.ring.load().ring.members().len() > 1 {
        log::warn!(
            "resp.password is not the password of the user default, because CONFIG SET requirepass or an ACL rule has \
             changed that; `kv-cli user remove default` returns to the setting"
        );
        return;
    }
    let reset = |users: &mut Users| {
        let user = AclUser { passwords: Passwords::Configured, ..users.default_user().clone() };
        users.set_acl_user(DEFAULT_USER, user);
        Ok(())
    };
    let mut warn_at = now() + ATTEMPT_TIME;
    while let Err(failure) = node.change_acl_users(&reset, now() + ATTEMPT_TIME).await {
        if now() >= warn_at {
            log::warn!("clients wait until the configured password is stored: {failure}");
            warn_at = now() + ATTEMPT_TIME;
        }
        sleep(RETRY_DELAY).await;
    }
    log::warn!("the configured password has replaced the one from CONFIG SET requirepass or an ACL rule");
}

/// An empty file is an error, because an empty `resp.password` would leave the node open.
fn read(path: &Path) -> Result<String, PasswordError> {
    let text = fs::read_to_string(path).map_err(|error| PasswordError::Unreadable(path.into(), error))?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(PasswordError::Empty(path.into())),
        password => Ok(password.into()),
    }
}

/// The file gets mode 600, and is complete or absent after a crash.
fn write(path: &Path, password: &str) -> io::Result<()> {
    let path = std::path::absolute(path)?;
    let directory = path.parent().unwrap_or(&path);
    let mut file = NamedTempFile::new_in(directory)?;
    writeln!(file, "{password}")?;
    file.as_file().sync_all()?;
    file.persist_noclobber(&path)?;
    File::open(directory)?.sync_all()
}
