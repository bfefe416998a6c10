//! Loads the keys, and sends requests at a fixed rate.

use std::ops::Range;
use std::rc::Rc;
use std::time::{Duration, Instant};

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use tokio::sync::Mutex;

use crate::driver::{Command, RespConnection, run_scripts, words};
use crate::load::PendingReply;
use crate::load::open::{self, Schedule, Window};
use crate::measure::Samples;
use crate::{BenchError, require};

pub const KEY_BYTES: usize = "user:".len() + 16;
const LOADERS: usize = 12;
const PIPELINE: u64 = 64;
const CLIENTS: u64 = 48;
const POLL_INTERVAL: Duration = Duration::from_millis(300);
const WRITABLE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy)]
pub struct Workload {
    pub keys: u64,
    pub value_bytes: usize,
    /// Whether writes are replicated asynchronously, so that each pipeline needs a `WAIT`.
    pub needs_wait: bool,
}

/// Consecutive numbers get keys that are far apart.
fn key(number: u64) -> Vec<u8> {
    format!("user:{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).into()
}

impl Workload {
    fn value(self, number: u64) -> Vec<u8> {
        let mut value = vec![b'x'; self.value_bytes];
        SmallRng::seed_from_u64(number).fill(&mut value[..self.value_bytes / 2]);
        value
    }

    pub fn writes(self, numbers: Range<u64>) -> Vec<Command> {
        let sets = numbers.map(|number| vec!["SET".into(), key(number), self.value(number)]);
        sets.chain(self.needs_wait.then(|| words("WAIT 1 500"))).collect()
    }

    pub async fn read(self, connection: &mut RespConnection, number: u64) -> Result<(), BenchError> {
        let mut is_correct = false;
        let get = vec!["GET".into(), key(number)];
        connection.pipeline(&[get], &mut |value| is_correct = value == self.value(number)).await?;
        require(is_correct, || format!("key number {number} has a wrong value"))
    }

    /// A transactional bucket must first elect its leader.
    pub async fn await_writable(self, addresses: &[String]) -> Result<(), BenchError> {
        let began = Instant::now();
        loop {
            match self.load(addresses, 0..1).await {
                Err(_) if began.elapsed() < WRITABLE_TIMEOUT => tokio::time::sleep(POLL_INTERVAL).await,
                result => return result,
            }
        }
    }

    pub async fn load(self, addresses: &[String], numbers: Range<u64>) -> Result<(), BenchError> {
        let firsts = |loader| numbers.clone().step_by(PIPELINE as usize).skip(loader).step_by(LOADERS);
        let pipeline = |first: u64| self.writes(first..numbers.end.min(first + PIPELINE));
        run_scripts(addresses, LOADERS, &|loader| Box::new(firsts(loader).map(pipeline))).await.map(drop)
    }

    /// Returns a window for each second. With `has_writes`, half of the requests are writes.
    pub async fn at_rate(
        self,
        addresses: &[String],
        rate: u32,
        seconds: u32,
        has_writes: bool,
    ) -> Result<Vec<Window>, BenchError> {
        let mut clients = vec![];
        for (index, address) in (0..CLIENTS).zip(addresses.iter().cycle()) {
            let connection: Result<_, String> = Ok(RespConnection::open(address).await?);
            clients.push((Rc::new(Mutex::new(connection)), SmallRng::seed_from_u64(2 * index + u64::from(has_writes))));
        }
        let by_second = Vec::from_iter((0..seconds).map(|_| Window::default()));
        let mut next = |request: u64| {
            let (connection, random) = &mut clients[(request % CLIENTS) as usize];
            let reply = self.send(connection.clone(), random.random_range(0..self.keys), has_writes && random.random());
            (by_second[(request / u64::from(rate)) as usize].clone(), reply)
        };
        let requests = u64::from(rate) * u64::from(seconds);
        open::run(Schedule { rate, requests, in_flight_max: usize::MAX, is_precise: true }, &mut next).await;
        Samples::joined(&by_second).measured().require_success("requests")?;
        Ok(by_second)
    }

    /// Waits for the connection's earlier requests. An error replaces the connection, so that later ones fail at once.
    fn send(
        self,
        slot: Rc<Mutex<Result<RespConnection, String>>>,
        number: u64,
        is_write: bool,
    ) -> PendingReply<'static> {
        Box::pin(async move {
            let mut slot = slot.lock().await;
            let connection = slot.as_mut().map_err(|error| error.clone())?;
            let result = match is_write {
                true => connection.pipeline(&self.writes(number..number + 1), &mut |_| {}).await,
                false => self.read(connection, number).await,
            };
            Ok(result.map_err(|error| error.to_string()).inspect_err(|error| *slot = Err(error.clone()))?)
        })
    }
}
