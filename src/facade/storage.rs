//! Durable storage for byte strings.

pub use kv_storage::{Batch, Engine, KEY_BYTES_MAX, Ranges, Space, StorageError, VALUE_BYTES_MAX, behind_damage};

/// The data directory of a store.
pub mod directory {
    pub use kv_storage::directory::{DataDir, Expected, Note, has_room};
}

/// File system helpers: free and used space, atomic file replacement and fsync.
pub mod disk {
    pub use kv_storage::disk::{free_bytes, used_bytes};
}

/// The durable engine, built on fjall: a log-structured merge tree with one journal for all spaces.
pub mod fjall {
    pub use kv_storage::fjall::{FjallEngine, NAME, Settings};
}

/// A store's persistent state: its identity, its engine, the coordination database and the last known ring.
pub mod home {
    pub use kv_storage::home::{FreeSpace, Home, Identity, Joined};

    /// A `Home` in a data directory, with the fjall engine.
    pub mod disk {
        pub use kv_storage::home::disk::DiskHome;
    }

    /// An in-memory `Home`, for nodes without persistence and for simulation.
    pub mod memory {
        pub use kv_storage::home::memory::{DatabaseFile, MemoryDirectory, MemoryHome, NAME, SetAside, Snapshot};
    }
}

/// An in-memory engine that can simulate crashes and power loss.
pub mod memory {
    pub use kv_storage::memory::{MemoryDisk, MemoryEngine, Snapshot};
}
