//! The process, monitoring and administration of `kv-server redis`.
