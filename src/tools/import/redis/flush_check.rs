//! Tells whether a `FLUSHDB` has hit the only database that is imported. The server counts only the calls.

use redis::cmd;

use super::error::{Error, reply};
use super::info::Info;
use super::server::Server;

const SAMPLE_KEYS: usize = 32;

pub struct FlushCheck {
    database: u32,
    /// Keys that the scan had returned before the last check.
    sample: Vec<Vec<u8>>,
    /// The latest keys of the scan.
    recent: Vec<Vec<u8>>,
}

impl FlushCheck {
    pub fn new(database: u32) -> FlushCheck {
        FlushCheck { database, sample: vec![], recent: vec![] }
    }

    pub fn on_scan(&mut self, keys: &[Vec<u8>]) {
        self.recent.splice(..0, keys.iter().take(SAMPLE_KEYS).cloned());
        self.recent.truncate(SAMPLE_KEYS);
        if self.sample.is_empty() {
            self.renew();
        }
    }

    pub fn renew(&mut self) {
        self.sample.clone_from(&self.recent);
    }

    /// Whether most keys remain since the `earlier` check. An application may have written some again after a flush.
    pub fn has_kept_keys(&self, server: &mut Server, earlier: &Info) -> Result<bool, Error> {
        server.select(self.database)?;
        let (count, before) = match &self.sample[..] {
            [] => (cmd("DBSIZE"), earlier.databases(Some(self.database)).map(|(_, keys)| keys).sum()),
            sample => (cmd("EXISTS").arg(sample).take(), sample.len() as u64),
        };
        Ok(reply(server.query::<u64>(count))?.is_ok_and(|left| 2 * left > before || before == 0))
    }
}
