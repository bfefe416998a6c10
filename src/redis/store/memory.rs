//! What `kv-server redis` and its connections share about `maxmemory`.

#[derive(Default)]
pub struct Settings {}
