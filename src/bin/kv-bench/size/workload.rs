//! Loads the keys, and sends requests at a fixed rate.
//!
//! Each connection has its own thread, because tokio's timers would add up to a millisecond to every latency.

use std::ops::Range;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use rand::rngs::SmallRng;
use rand::{Rng, SeedableRng};

use super::outcome::Latency;
use crate::BenchError;
use crate::driver::RespConnection;
use crate::measure::latencies_us;

pub const KEY_BYTES: usize = "user:".len() + 16;
const LOADERS: u64 = 12;
const PIPELINE: u64 = 64;
const CLIENTS: u64 = 48;
/// The time in which all threads connect.
const LEAD: Duration = Duration::from_millis(300);
const WRITABLE_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Workload<'a> {
    pub addresses: &'a [String],
    pub value_bytes: usize,
    /// Whether writes are replicated asynchronously, so that each pipeline needs a `WAIT`.
    pub needs_wait: bool,
}

/// Consecutive numbers get keys that are far apart.
fn key(number: u64) -> Vec<u8> {
    format!("user:{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15)).into()
}

impl Workload<'_> {
    fn value(&self, number: u64) -> Vec<u8> {
        let mut value = vec![b'x'; self.value_bytes];
        SmallRng::seed_from_u64(number).fill(&mut value[..self.value_bytes / 2]);
        value
    }

    async fn write(&self, connection: &mut RespConnection, numbers: Range<u64>) -> Result<(), BenchError> {
        let mut commands = Vec::from_iter(numbers.map(|number| vec!["SET".into(), key(number), self.value(number)]));
        commands.extend(self.needs_wait.then(|| ["WAIT", "1", "500"].map(Vec::from).into()));
        connection.pipeline(&commands, |_| {}).await
    }

    async fn read(&self, connection: &mut RespConnection, number: u64) -> Result<(), BenchError> {
        let mut is_correct = false;
        connection
            .pipeline(&[vec!["GET".into(), key(number)]], |value| is_correct = value == self.value(number))
            .await?;
        if is_correct { Ok(()) } else { Err(BenchError::Cluster(format!("key number {number} has a wrong value"))) }
    }

    /// A transactional bucket must first elect its leader.
    pub async fn await_writable(&self) -> Result<(), BenchError> {
        let began = Instant::now();
        loop {
            match self.write(&mut RespConnection::open(&self.addresses[0]).await?, 0..1).await {
                Err(_) if began.elapsed() < WRITABLE_TIMEOUT => tokio::time::sleep(LEAD).await,
                result => return result,
            }
        }
    }

    pub fn load(&self, numbers: Range<u64>) -> Result<(), BenchError> {
        let load = async |index, connection: &mut RespConnection| {
            for first in (numbers.start + index * PIPELINE..numbers.end).step_by((LOADERS * PIPELINE) as usize) {
                self.write(connection, first..numbers.end.min(first + PIPELINE)).await?;
            }
            Ok(())
        };
        self.on_connections(LOADERS, load).map(drop)
    }

    /// A latency counts from the time at which its request was due. With `has_writes`, every other request is a write.
    pub fn at_rate(&self, keys: u64, rate: u32, seconds: u32, has_writes: bool) -> Result<Latency, BenchError> {
        let (start, rate) = (Instant::now() + LEAD, u64::from(rate));
        let send = async |index, connection: &mut RespConnection| {
            let (mut rng, mut samples) = (SmallRng::seed_from_u64(2 * index + u64::from(has_writes)), vec![]);
            for request in (index..rate * u64::from(seconds)).step_by(CLIENTS as usize) {
                let due = start + Duration::from_secs_f64(request as f64 / rate as f64);
                std::thread::sleep(due.saturating_duration_since(Instant::now()));
                let number = rng.random_range(0..keys);
                match has_writes && rng.random() {
                    true => self.write(connection, number..number + 1).await?,
                    false => self.read(connection, number).await?,
                }
                samples.push(((request / rate) as usize, due.elapsed().as_micros() as u64));
            }
            Ok(samples)
        };
        let mut by_second: Vec<Histogram<u64>> = vec![latencies_us(); seconds as usize];
        for (second, micros) in self.on_connections(CLIENTS, send)?.into_iter().flatten() {
            by_second[second].saturating_record(micros);
        }
        Ok(Latency::of(&by_second))
    }

    fn on_connections<T: Send>(
        &self,
        count: u64,
        work: impl AsyncFn(u64, &mut RespConnection) -> Result<T, BenchError> + Sync,
    ) -> Result<Vec<T>, BenchError> {
        let run = |index: u64| {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.map_err(BenchError::io("start a runtime"))?.block_on(async {
                let address = &self.addresses[index as usize % self.addresses.len()];
                work(index, &mut RespConnection::open(address).await?).await
            })
        };
        std::thread::scope(|scope| {
            let threads = Vec::from_iter((0..count).map(|index| scope.spawn(move || run(index))));
            threads.into_iter().map(|thread| thread.join().expect("a client does not panic")).collect()
        })
    }
}
