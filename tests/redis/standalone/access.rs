//! Users and renamed commands of `kv-server redis`.
