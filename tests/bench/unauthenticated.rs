//! `kv-bench unauthenticated`: the effect of a connection flood on authenticated clients.
//!
//! A temporary TLS cluster serves a steady load. Quiet periods alternate with floods on all three ports of the first
//! node. Some flood connections abandon the TLS handshake after the node's reply, and the others complete it and
//! present a wrong secret. The reported rates count only the attempts that the node answered.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Args;
use futures_util::future::join;
use kv_core::key::Key;
use kv_core::request::Options;
use kv_wire::access::{Login, Secret};
use rustix::process::{Resource, Rlimit, getrlimit, setpriority_process, setrlimit};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{LocalSet, spawn_blocking};
use tokio::time::{sleep, timeout};

use crate::driver::{Credentials, Interface, Line};
use crate::load::library::Requests;
use crate::load::open::{self, Schedule, Window};
use crate::load::{PendingReply, Reply};
use crate::measure::{Measured, Samples};
use crate::nodes::{Nodes, Sync};
use crate::setup::CommonArgs;
use crate::{BenchError, report};

const KEYS: u32 = 10_000;
const VALUE_BYTES: u32 = 100;
/// Pause between the authenticated user's new connections during a flood.
const RECONNECT_PAUSE: Duration = Duration::from_millis(100);
/// Limit on concurrent flood connections of each kind.
const WAITING_MAX: usize = 4000;

#[derive(Args)]
pub struct Unauthenticated {
    /// Abandoned TLS handshakes per second
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    handshakes: u32,
    /// Failed logins per second
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    logins: u32,
    /// Authenticated requests per second, half of them writes
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Duration of each quiet period and each flood, in seconds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Number of floods, each preceded by a quiet period
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Fsync policy of the nodes; with `never`, disk latency does not hide the flood's cost
    #[arg(long, value_enum, default_value_t = Sync::Never)]
    sync: Sync,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Serialize)]
struct Outcome {
    quiet: Measured,
    beset: Measured,
    /// Time to the first response on the user's new connections during a flood.
    newcomers: Measured,
    /// p99 latency without and with a flood, from the actual send time instead of the scheduled one.
    p99_since_sent_us: [u64; 2],
    half_handshakes_per_s: f64,
    wrong_logins_per_s: f64,
    /// Memory of the flooded node, initially and after each flood.
    memory_mib: Vec<f64>,
    /// The same for a node that has only the authenticated load.
    spared_memory_mib: Vec<f64>,
}

impl Unauthenticated {
    pub async fn execute(self) -> Result<(), BenchError> {
        let allowed = getrlimit(Resource::Nofile);
        // If this fails, the flood is smaller, which the reported rates show.
        _ = setrlimit(Resource::Nofile, Rlimit { current: allowed.maximum, ..allowed });
        let mut nodes = Nodes::start_with_tls(self.sync, self.common.dir())?;
        nodes.wait_until_ready().await?;
        nodes.add_user().await?;
        let requests = Requests::prepare(vec![nodes.client().connect().await?], KEYS, VALUE_BYTES).await?;
        let credentials = nodes.credentials();
        let flood = Flood {
            listeners: Interface::ALL.map(|interface| (interface, nodes.address_for(interface, &nodes.addresses()[0]))),
            hello: client_hello(&credentials).await.map_err(BenchError::io("record a handshake"))?,
            credentials: Credentials {
                login: credentials.login.clone().map(|login| Login { secret: Secret::draw(), ..login }),
                ..credentials.clone()
            },
            rates: [self.handshakes, self.logins],
            stretch: Duration::from_secs(self.seconds),
        };
        let mut load = requests.at_rate(self.rate);
        let (mut quiet, mut beset, mut answered, mut memory) = (vec![], vec![], [0; 2], vec![nodes.memory_mib()]);
        let mut newcomers = Samples::default();
        newcomers.length = flood.stretch * self.rounds;
        for _ in 0..self.rounds {
            // Let the node close the previous flood's connections.
            sleep(Duration::from_millis(500)).await;
            load.take();
            sleep(flood.stretch).await;
            quiet.push(load.take());
            let runner = flood.clone();
            let running = spawn_blocking(|| runner.run());
            for listener in flood.listeners.iter().cycle().take_while(|_| !running.is_finished()) {
                let began = Instant::now();
                newcomers.record(began, began, connect_and_read(listener, &credentials).await);
                sleep(RECONNECT_PAUSE).await;
            }
            let counts = running.await.map_err(io::Error::other).flatten();
            let [half, wrong] = counts.map_err(BenchError::io("run the flood"))?;
            answered = [answered[0] + half, answered[1] + wrong];
            beset.push(load.take());
            memory.push(nodes.memory_mib());
        }
        let quiet = Samples::joined(&quiet);
        let beset = Samples::joined(&beset);
        let per_s = answered.map(|count| f64::from(count) / (flood.stretch * self.rounds).as_secs_f64());
        let memory_of = |node: usize| memory.iter().filter_map(|all| Some(all.get(node)?.now)).collect();
        let outcome = Outcome {
            quiet: quiet.measured(),
            beset: beset.measured(),
            newcomers: newcomers.measured(),
            p99_since_sent_us: [quiet, beset].map(|samples| samples.since_sent_us.value_at_quantile(0.99)),
            half_handshakes_per_s: per_s[0],
            wrong_logins_per_s: per_s[1],
            memory_mib: memory_of(0),
            spared_memory_mib: memory_of(1),
        };
        report::show(&outcome, self.common.json, Outcome::text);
        Ok(())
    }
}

impl Outcome {
    fn text(&self) -> String {
        let [quiet_us, flood_us] = self.p99_since_sent_us;
        format!(
            "{}flood answered per second: {:.0} abandoned handshakes, {:.0} failed logins\n\
             p99 during floods: {:.2} times quiet; from actual send time {:.2} times ({quiet_us} to {flood_us} µs)\n\
             MiB initially and after each flood: {:.0?}; on a node that is not flooded: {:.0?}\n",
            report::stretches(&[("quiet", &self.quiet), ("flood", &self.beset), ("new logins", &self.newcomers)]),
            self.half_handshakes_per_s,
            self.wrong_logins_per_s,
            self.beset.p99_us as f64 / self.quiet.p99_us as f64,
            flood_us as f64 / quiet_us as f64,
            self.memory_mib,
            self.spared_memory_mib,
        )
    }
}

/// Captures a TLS ClientHello, which the flood can replay at almost no CPU cost.
async fn client_hello(credentials: &Credentials) -> io::Result<Vec<u8>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let (address, mut words) = (listener.local_addr()?.to_string(), Vec::with_capacity(4096));
    let heard = async { listener.accept().await?.0.read_buf(&mut words).await };
    tokio::join!(heard, credentials.transport.connect(&address, None)).0?;
    Ok(words)
}

#[derive(Clone)]
struct Flood {
    listeners: [(Interface, String); 3],
    hello: Vec<u8>,
    /// Has a wrong secret.
    credentials: Credentials,
    /// Abandoned handshakes and failed logins per second.
    rates: [u32; 2],
    stretch: Duration,
}

impl Flood {
    /// Blocks for one flood, and returns how many abandoned handshakes and failed logins the node answered.
    fn run(self) -> io::Result<[u32; 2]> {
        // Real flood clients run on other machines, so give this thread the lowest priority. Linux applies it per
        // thread.
        setpriority_process(None, 19)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let flood = Rc::new(self);
        let both = join(flood.attempt_at_rate(flood.rates[0], false), flood.attempt_at_rate(flood.rates[1], true));
        Ok(LocalSet::new().block_on(&runtime, both).into())
    }

    /// Starts up to `rate` attempts per second, cycling through the ports, and returns how many were answered.
    async fn attempt_at_rate(self: &Rc<Self>, rate: u32, logs_in: bool) -> u32 {
        let answered = Rc::new(Cell::new(0));
        let window = Window::default();
        let mut next = |number| (window.clone(), self.clone().attempt(number, logs_in, answered.clone()));
        let schedule = Schedule { rate, requests: u64::MAX, in_flight_max: WAITING_MAX, is_precise: false };
        _ = timeout(self.stretch, open::run(schedule, &mut next)).await;
        answered.get()
    }

    fn attempt(self: Rc<Self>, number: u64, logs_in: bool, answered: Rc<Cell<u32>>) -> PendingReply<'static> {
        let listener = number as usize % self.listeners.len();
        Box::pin(async move {
            if !logs_in {
                _ = self.abandon_handshake(listener, &answered).await;
            } else if let Err(error) = connect_and_read(&self.listeners[listener], &self.credentials).await {
                let is_refused = ["access denied", "WRONGPASS", "status 401"].iter().any(|word| error.contains(word));
                answered.update(|count| count + u32::from(is_refused));
            }
            Ok(())
        })
    }

    /// Sends a ClientHello, then stays silent until the node closes the connection.
    async fn abandon_handshake(&self, listener: usize, answered: &Cell<u32>) -> io::Result<()> {
        let mut stream = TcpStream::connect(&self.listeners[listener].1).await?;
        stream.write_all(&self.hello).await?;
        stream.read_u8().await?;
        answered.update(|count| count + 1);
        stream.read_to_end(&mut Vec::with_capacity(2048)).await.map(drop)
    }
}

/// Connects, logs in and reads a key.
async fn connect_and_read((interface, address): &(Interface, String), credentials: &Credentials) -> Reply {
    let mut line =
        Line::open(*interface, address, credentials, Options::default()).await.map_err(|error| error.to_string())?;
    line.ask(0, &Key::bare("bench-0000000000"), None);
    Ok(line.complete(1).await.map_err(|error| error.to_string())?)
}
