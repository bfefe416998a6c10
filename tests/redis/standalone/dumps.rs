//! Dumps and append-only files of `kv-server redis`.
