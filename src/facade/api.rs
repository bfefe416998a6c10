//! The node's network APIs, and the process that runs them.

/// The native port: performs the handshake and hands each connection to an arbiter.
pub mod acceptor {
    pub use kv_native::acceptor::open;
}

#[doc(hidden)]
pub mod advice {
    pub use kv_diagnostics::advice::{Advice, advise, has_leader, primaries_per_partition};

    pub mod format {
        pub use kv_diagnostics::advice::format::{count, expiry, is_control, micros, millis, quoted, uptime};
    }

    pub mod remedies {
        pub use kv_diagnostics::advice::remedies::{for_hold, for_refusal, remove, replace};
    }
}

#[doc(hidden)]
pub mod door {
    pub use kv_listener::Frontend as Door;
}

/// What all listeners share: the accept loop, TLS handshakes and access to the node.
pub mod frontend {
    pub use kv_listener::Frontend;
}

/// The HTTP API, compatible with Riak KV's clients.
pub mod http {
    /// The HTTP listener and its worker threads.
    pub mod server {
        pub use kv_http::server::Http;
    }
}

#[doc(hidden)]
pub mod json {
    pub use kv_json::collection::{Binary, CollectionJson};
}

/// Serves a client connection in the native protocol.
pub mod native {
    pub use kv_native::native::serve;
}

/// Runs a node as a process, with its data directory, threads and signals.
pub mod process {
    pub use kv_daemon::process::{RunError, run, run_until, run_until_with, run_with};
}

/// Forced recovery of the embedded coordination service, on a stopped node.
pub mod recovery {
    pub use kv_daemon::recovery::{Recovery, RecoveryError};
}

/// The Redis protocol front end.
pub mod resp {
    pub use kv_redis::interpret;

    /// Accepts Redis connections.
    pub mod listener {
        pub use kv_redis::listener::{listen, open};
    }
}

/// Starts and stops a node together with its listeners.
pub mod server {
    pub use kv_daemon::server::{ServeError, Server};
}

/// Signal handling.
pub mod signals {
    #[doc(hidden)]
    pub use kv_termination::signals::is_ignored;
    pub use kv_termination::signals::told_to_stop;
}
