//! `maxmemory` and the number of databases of `kv-server redis`.
