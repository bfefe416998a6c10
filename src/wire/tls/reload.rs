//! Follows changes to a certificate file. An invalid version leaves the previous one in use.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use kv_core::sync::lock;

use super::BadFile;
use crate::net;

/// The minimum interval between checks of the file.
const INTERVAL: Duration = Duration::from_millis(500);

/// A file, and the `T` that was built from its last valid contents.
pub(super) struct Reloading<T> {
    pub path: PathBuf,
    read: fn(&Path) -> Result<String, BadFile>,
    state: Mutex<State<T>>,
}

pub(super) struct State<T> {
    /// Time since 1970.
    pub checked_at: Duration,
    pub loaded: Option<(Arc<str>, Arc<T>)>,
    /// The error logged last, so that it is not logged again.
    pub last_error: Option<BadFile>,
}

impl<T> Reloading<T> {
    pub fn new(path: PathBuf, read: fn(&Path) -> Result<String, BadFile>) -> Reloading<T> {
        let state = Mutex::new(State { checked_at: Duration::ZERO, loaded: None, last_error: None });
        Reloading { path, read, state }
    }

    /// Reads the file if a check is due. `build` receives changed contents and the value that they would replace.
    pub fn get(&self, build: impl FnOnce(&str, Option<&T>) -> Result<T, BadFile>) -> Result<Arc<T>, BadFile> {
        let before = {
            let (mut state, now) = (self.state(), net::wall());
            if let Some((_, value)) = state.loaded.as_ref().filter(|_| now.abs_diff(state.checked_at) < INTERVAL) {
                return Ok(value.clone());
            }
            state.checked_at = now;
            state.loaded.clone()
        };
        // Read without the lock, so that other threads do not wait for the disk.
        let text = (self.read)(&self.path);
        let Some((old_text, old)) = before else {
            let text = text?;
            let value = Arc::new(build(&text, None)?);
            self.state().loaded = Some((text.into(), value.clone()));
            return Ok(value);
        };
        let next = text.and_then(|text| match *text == *old_text {
            true => Ok(None),
            false => Ok(Some((build(&text, Some(&old))?, text))),
        });
        let (mut state, path) = (self.state(), self.path.display());
        let logged = std::mem::replace(&mut state.last_error, next.as_ref().err().cloned());
        match next {
            Ok(Some((value, text))) => {
                log::info!("reloaded TLS certificates from {path}");
                return Ok(state.loaded.insert((text.into(), Arc::new(value))).1.clone());
            }
            Err(error) if logged.as_ref() != Some(&error) => {
                log::error!("cannot reload {path}, keeping the previous certificates: {error}");
            }
            _ => {}
        }
        Ok(old)
    }

    pub fn state(&self) -> MutexGuard<'_, State<T>> {
        lock(&self.state)
    }
}
