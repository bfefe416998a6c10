//! A blocking client for programs without an async runtime.
//!
//! ```no_run
//! use kv::client::blocking::Client;
//!
//! let client = Client::connect(["localhost:8000", "localhost:8001"])?;
//! client.wait(client.put("foo", "bar").w(3))?;
//! let read = client.wait(client.get("foo"))?;
//! # Ok::<(), kv::client::ClientError>(())
//! ```

use std::future::IntoFuture;
use std::ops::Deref;
use std::thread;

use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;

use super::ClientError;

/// An async [`Client`](super::Client) with its own runtime on a background thread.
///
/// It dereferences to the async client. Build an operation as usual and pass it to [`Client::wait`].
pub struct Client {
    client: super::Client,
    runtime: Handle,
    /// Dropping it ends the thread.
    _stop: oneshot::Sender<()>,
}

impl Client {
    /// The blocking form of [`super::Client::connect`].
    ///
    /// # Errors
    /// As [`super::Client::connect`]. Failure to start the runtime or its thread is also a [`ClientError::Connect`].
    pub fn connect<S: Into<String>>(servers: impl IntoIterator<Item = S>) -> Result<Client, ClientError> {
        Client::with(super::Client::builder().servers(servers))
    }

    /// Connects with the settings of `builder`.
    ///
    /// # Errors
    /// As [`Client::connect`].
    pub fn with(builder: super::Builder) -> Result<Client, ClientError> {
        let failed =
            |error: std::io::Error| ClientError::Connect { tried: vec![("this machine".into(), error.to_string())] };
        let runtime = Builder::new_current_thread().enable_all().build().map_err(failed)?;
        let (handle, (stop, stopped)) = (runtime.handle().clone(), oneshot::channel::<()>());
        let run = move || drop(runtime.block_on(stopped));
        thread::Builder::new().name("kv-client".into()).spawn(run).map_err(failed)?;
        Ok(Client { client: handle.block_on(builder.connect())?, runtime: handle, _stop: stop })
    }

    /// Runs an operation and blocks until it completes.
    ///
    /// # Panics
    /// If it is called from async code.
    pub fn wait<F: IntoFuture>(&self, operation: F) -> F::Output {
        self.runtime.block_on(operation.into_future())
    }
}

impl Deref for Client {
    type Target = super::Client;

    fn deref(&self) -> &super::Client {
        &self.client
    }
}
