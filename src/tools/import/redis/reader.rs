//! A connection to a Redis server that keeps checking whether the server is still usable.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use kv_cli_runtime::CliError;
use redis::cmd;

use super::budget::{Budget, Pager};
use super::error::Error;
use super::flush_check::FlushCheck;
use super::info::Info;
use super::server::{Endpoint, Server};
use super::types::size;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// A position in a database.
#[derive(Default)]
pub struct Scan {
    cursor: Option<u64>,
    pager: Pager,
}

pub struct Reader {
    pub server: Server,
    /// For each command that has been tried.
    pub has_ttl_command: BTreeMap<&'static str, bool>,
    /// The server's state before the import.
    pub initial: Info,
    /// Its last state that passed [`Reader::check`].
    pub latest: Info,
    /// Whether to check the server between reading and emitting keys. `latest` is then never older than an emitted key.
    pub confirms_reads: bool,
    /// Without it, a `FLUSHDB` in any database fails the check.
    pub flush_check: Option<FlushCheck>,
    checked: Instant,
    pub(super) budget: Budget,
}

impl Reader {
    pub fn open(endpoint: &Endpoint, address: &str) -> Result<Reader, CliError> {
        let mut server = endpoint.connect(address)?;
        let info = server.info().map_err(|error| error.fatal(address))?;
        if let Some(refusal) = info.refusal.as_ref().filter(|refusal| refusal.starts_with("NOAUTH")) {
            return Err(Error::Reply(refusal.clone()).fatal(address));
        }
        server.run_id = info.run_id();
        Ok(Reader {
            server,
            has_ttl_command: BTreeMap::new(),
            budget: Budget::of(&info),
            initial: info.clone(),
            latest: info,
            confirms_reads: false,
            flush_check: None,
            checked: Instant::now(),
        })
    }

    /// The next keys of a database. `None` at its end.
    pub fn scan(&mut self, database: u32, scan: &mut Scan) -> Result<Option<Vec<Vec<u8>>>, Error> {
        self.server.select(database)?;
        if scan.cursor == Some(0) {
            return Ok(None);
        }
        let cursor = scan.cursor.unwrap_or(0);
        let count = scan.pager.next_count(self.budget()?);
        let (next, keys): (u64, Vec<Vec<u8>>) =
            self.server.query(cmd("SCAN").arg(cursor).arg("COUNT").arg(count).take())?;
        scan.cursor = Some(next);
        scan.pager.record(keys.len(), size(&keys));
        if let Some(check) = &mut self.flush_check {
            check.on_scan(&keys);
        }
        Ok(Some(keys))
    }

    /// Fails if the server has lost keys or is no longer usable.
    pub fn check(&mut self) -> Result<(), Error> {
        let info = self.server.info()?;
        if let (Some(refusal), None) = (&info.refusal, &self.initial.refusal) {
            let advice = "Fix the cause and run the same command again.".into();
            return Err(Error::Unusable { reason: format!("it no longer answers INFO: {refusal}"), advice });
        }
        let mut may_be_flushed = info.calls(&["flushdb"]) != self.latest.calls(&["flushdb"]);
        if let Some(check) = &mut self.flush_check {
            may_be_flushed = may_be_flushed && !check.has_kept_keys(&mut self.server, &self.latest)?;
            if !may_be_flushed {
                check.renew();
            }
        }
        info.check_since(&self.initial, may_be_flushed)?;
        self.budget = Budget::of(&info);
        self.checked = Instant::now();
        self.latest = info;
        Ok(())
    }

    /// The budget of the next request. No reply may be outstanding.
    pub fn budget(&mut self) -> Result<Budget, Error> {
        if self.initial.refusal.is_none() && self.checked.elapsed() >= CHECK_INTERVAL {
            self.check()?;
        }
        Ok(self.budget)
    }
}
