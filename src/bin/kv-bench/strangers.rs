//! `kv-bench strangers`: what the users of a locked cluster notice while others call who are not let in.
//!
//! It starts three nodes of its own and puts a user's steady load on them. Stretches of quiet take turns with stretches in which strangers come to all three
//! doors of the first node. Some begin a handshake and fall silent, after the node has done its part; others finish one and give a wrong secret,
//! each on a connection of its own. Counted is what the node has answered.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::Args;
use kv::core::key::Key;
use kv::core::request::Options;
use kv::wire::access::{Login, Secret};
use rustix::process::{Resource, Rlimit, getrlimit, setpriority_process, setrlimit};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{LocalSet, spawn_blocking, spawn_local};
use tokio::time::{interval, sleep};

use crate::driver::{Interface, Line, Pass};
use crate::load::{Load, Pace, Shape, Window};
use crate::measure::{Measured, latencies_us};
use crate::nodes::{Nodes, Sync};
use crate::{BenchError, report};

const SHAPE: Shape = Shape { keys: 10_000, value_bytes: 100 };
/// Between two new connections of the user.
const NEWCOMERS: Duration = Duration::from_millis(100);
/// Strangers of one kind that wait at once, beyond which no more come.
const WAITING_MAX: usize = 4000;

/// `kv-bench strangers`.
#[derive(Args)]
pub struct Strangers {
    /// Half handshakes a second.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    handshakes: u32,
    /// Wrong logins a second.
    #[arg(long, default_value_t = 2000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    logins: u32,
    /// Requests a second of the user, half of them writes.
    #[arg(long, default_value_t = 1000, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Seconds of a stretch.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// How many stretches there are of each kind.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// When the nodes sync. If they never do, no disk hides what strangers cost.
    #[arg(long, value_enum, default_value_t = Sync::Never)]
    sync: Sync,
    /// Where to put the data; the default is the system's temporary directory.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// JSON instead of a table.
    #[arg(long)]
    json: bool,
}

#[derive(Serialize)]
struct Outcome {
    quiet: Measured,
    beset: Measured,
    /// New connections of the user among the strangers, up to their first answer.
    newcomers: Measured,
    /// The 99th percentiles without and with strangers, counted from when requests were sent instead of due.
    p99_since_sent_us: [u64; 2],
    half_handshakes_per_s: f64,
    wrong_logins_per_s: f64,
    /// Of the first node, before and after each stretch with strangers.
    memory_mib: Vec<f64>,
    /// Of the second one, which has only the user's load.
    spared_memory_mib: Vec<f64>,
}

impl Strangers {
    /// Runs the command.
    pub async fn execute(self) -> Result<(), BenchError> {
        let outcome = LocalSet::new().run_until(self.run()).await?;
        report::show(&outcome, self.json, || outcome.text());
        Ok(())
    }

    async fn run(&self) -> Result<Outcome, BenchError> {
        let allowed = getrlimit(Resource::Nofile);
        // With too few descriptors fewer strangers come, and the outcome says so.
        _ = setrlimit(Resource::Nofile, Rlimit { current: allowed.maximum, ..allowed });
        let mut nodes = Nodes::start_locked(self.sync, self.dir.as_deref())?;
        nodes.wait_until_ready().await?;
        nodes.add_user().await?;
        let client = nodes.client().connect().await?;
        SHAPE.fill(&client).await?;
        let pass = nodes.pass();
        let crowd = Crowd {
            doors: Interface::ALL.map(|interface| (interface, nodes.address_for(interface, &nodes.addresses()[0]))),
            hello: first_words(&pass).await.map_err(BenchError::io("record a handshake"))?,
            pass: Pass {
                login: pass.login.clone().map(|login| Login { secret: Secret::draw(), ..login }),
                ..pass.clone()
            },
            rates: [self.handshakes, self.logins],
            stretch: Duration::from_secs(self.seconds),
        };
        let load = Load::start(&[client], SHAPE, Pace::Arrivals(self.rate));
        let (mut quiet, mut beset, mut answered, mut memory) = (vec![], vec![], [0; 2], vec![nodes.memory_mib()]);
        let (mut newcomers_us, mut shut_out) = (latencies_us(), BTreeMap::new());
        for _ in 0..self.rounds {
            // The node sees off those of the last stretch.
            sleep(Duration::from_millis(500)).await;
            load.take();
            sleep(crowd.stretch).await;
            quiet.push(load.take());
            let strangers = crowd.clone();
            let coming = spawn_blocking(|| strangers.come());
            for door in crowd.doors.iter().cycle().take_while(|_| !coming.is_finished()) {
                let began = Instant::now();
                match visit(door, &pass).await {
                    Ok(()) => newcomers_us.saturating_record(began.elapsed().as_micros() as u64),
                    Err(why) => *shut_out.entry(why).or_default() += 1,
                }
                sleep(NEWCOMERS).await;
            }
            let came = coming.await.map_err(io::Error::other).flatten();
            let [half, wrong] = came.map_err(BenchError::io("let strangers come"))?;
            answered = [answered[0] + half, answered[1] + wrong];
            beset.push(load.take());
            memory.push(nodes.memory_mib());
        }
        let (quiet, beset) = (Window::joined(&quiet), Window::joined(&beset));
        let per_s = answered.map(|count| f64::from(count) / (crowd.stretch * self.rounds).as_secs_f64());
        let memory_of = |node: usize| memory.iter().filter_map(|all| Some(all.get(node)?.now)).collect();
        Ok(Outcome {
            quiet: quiet.measured(),
            beset: beset.measured(),
            newcomers: Measured::of(&newcomers_us, crowd.stretch * self.rounds, shut_out),
            p99_since_sent_us: [quiet.p99_since_sent_us(), beset.p99_since_sent_us()],
            half_handshakes_per_s: per_s[0],
            wrong_logins_per_s: per_s[1],
            memory_mib: memory_of(0),
            spared_memory_mib: memory_of(1),
        })
    }
}

impl Outcome {
    fn text(&self) -> String {
        let [quiet_us, beset_us] = self.p99_since_sent_us;
        format!(
            "{}strangers answered a second: {:.0} half handshakes, {:.0} wrong logins\n\
             p99 with strangers: {:.2} times; from sending {:.2} times ({quiet_us} and {beset_us} µs)\n\
             MiB before, and after each stretch: {:.0?}; a node without strangers: {:.0?}\n",
            report::stretches(&[("quiet", &self.quiet), ("strangers", &self.beset), ("new logins", &self.newcomers)]),
            self.half_handshakes_per_s,
            self.wrong_logins_per_s,
            self.beset.p99_us as f64 / self.quiet.p99_us as f64,
            beset_us as f64 / quiet_us as f64,
            self.memory_mib,
            self.spared_memory_mib,
        )
    }
}

/// What a client sends first. Sent again and again it costs the sender nothing.
async fn first_words(pass: &Pass) -> io::Result<Vec<u8>> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let (address, mut words) = (listener.local_addr()?.to_string(), Vec::with_capacity(4096));
    let heard = async { listener.accept().await?.0.read_buf(&mut words).await };
    tokio::join!(heard, pass.transport.connect(&address, None)).0?;
    Ok(words)
}

#[derive(Clone)]
struct Crowd {
    doors: [(Interface, String); 3],
    hello: Vec<u8>,
    /// With a wrong secret.
    pass: Pass,
    /// Half handshakes and wrong logins a second.
    rates: [u32; 2],
    stretch: Duration,
}

impl Crowd {
    /// Takes a thread for a stretch. Answers how many half handshakes and wrong logins were answered.
    fn come(self) -> io::Result<[u32; 2]> {
        // Strangers have machines of their own: nobody here is to wait for their side of the work. On Linux this is of the thread alone.
        setpriority_process(None, 19)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let crowd = Rc::new(self);
        let both = async {
            let half =
                crowd.at(crowd.rates[0], async |crowd, door, answered| drop(crowd.fall_silent(door, answered).await));
            let wrong = crowd.at(crowd.rates[1], async |crowd, door, answered| {
                let told = visit(&crowd.doors[door], &crowd.pass).await.err().unwrap_or_default();
                let is_refused = ["access denied", "WRONGPASS", "status 401"].iter().any(|word| told.contains(word));
                answered.update(|count| count + u32::from(is_refused));
            });
            tokio::join!(half, wrong).into()
        };
        Ok(LocalSet::new().block_on(&runtime, both))
    }

    /// Sends so many a second to one door after the other, or as many as this thread can. Answers what they have counted.
    async fn at(self: &Rc<Self>, rate: u32, stranger: impl AsyncFn(&Crowd, usize, &Cell<u32>) + Copy + 'static) -> u32 {
        let (began, mut ticks, answered) = (Instant::now(), interval(Duration::from_secs(1) / rate), Rc::default());
        for door in (0..self.doors.len()).cycle().take_while(|_| began.elapsed() < self.stretch) {
            ticks.tick().await;
            if Rc::strong_count(&answered) < WAITING_MAX {
                let (crowd, answered) = (self.clone(), Rc::clone(&answered));
                spawn_local(async move { stranger(&crowd, door, &answered).await });
            }
            tokio::task::yield_now().await;
        }
        answered.get()
    }

    /// Stays until the node ends the connection.
    async fn fall_silent(&self, door: usize, answered: &Cell<u32>) -> io::Result<()> {
        let mut stream = TcpStream::connect(&self.doors[door].1).await?;
        stream.write_all(&self.hello).await?;
        stream.read_u8().await?;
        answered.update(|count| count + 1);
        stream.read_to_end(&mut Vec::with_capacity(2048)).await.map(drop)
    }
}

/// Connects, logs in and reads a key.
async fn visit((interface, address): &(Interface, String), pass: &Pass) -> Result<(), String> {
    let mut line =
        Line::open(*interface, address, pass, Options::default()).await.map_err(|error| error.to_string())?;
    line.ask(0, &Key::bare("bench-0000000000"), None);
    line.send().await.map_err(|error| error.to_string())?;
    let mut met = vec![];
    while met.is_empty() && line.receive(&mut met).await.map_err(|error| error.to_string())? {}
    Ok(met.pop().ok_or("no answer")?.1?)
}
