//! The administrator of a cluster with TLS and authentication. It renews the nodes' certificate before it expires, adds
//! users, and removes them while they are active.
//!
//! Each user reads from every node, over the native or the Redis protocol, and keeps trying long after its removal.
//! Faults never separate users from nodes, so even a partitioned node receives their requests.

use std::cell::Cell;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};
use std::{fs, io};

use bytes::BytesMut;
use kv::client::{Client, QuorumSize};
use kv_checkers::history::{Micros, What};
use kv_core::access::{Grants, UserChange};
use kv_core::id::NodeId;
use kv_core::key::Key;
use kv_core::request::{Operation, Options, Request};
use kv_test_support::resp::{Redis, Reply};
use kv_wire::access::Login;
use kv_wire::dial::dial;
use kv_wire::frame::{self, FrameLimits, FrameReader};
use kv_wire::handshake::{Hello, Role};
use kv_wire::message::{ToClient, ToNode};
use kv_wire::net::{self, Stream};
use kv_wire::tls::{Authority, Holder, Tls, Transport};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use tempfile::TempDir;
use tokio::io::AsyncWriteExt;
use tokio::task::{JoinSet, spawn_local};
use tokio::time::{sleep, timeout};

use crate::cluster::{NAME, PORT, RESP_PORT};
use crate::plan::Plan;
use crate::recorder::Recorder;
use crate::run::{EPOCH, run_checked};

/// The validity of the nodes' first certificate, which is shorter than a run.
const BRIEFLY: Duration = Duration::from_secs(15);
/// The validity of all other certificates except the guest user's.
const LONG: Duration = Duration::from_secs(3600);
/// The validity of the guest user's certificate.
const GUEST: Duration = Duration::from_secs(5);
/// How long a user keeps trying, the pause between its requests, and their timeout.
const LIFE: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(300);
const PATIENCE: Duration = Duration::from_secs(1);

/// A CA and the certificate files that it has issued.
pub struct Papers {
    authority: Authority,
    folder: TempDir,
}

impl Papers {
    pub fn new() -> Papers {
        Papers {
            authority: Authority::new(UNIX_EPOCH..UNIX_EPOCH + EPOCH + LONG).unwrap(),
            folder: TempDir::new().unwrap(),
        }
    }

    /// Issues the certificate file that all nodes share.
    pub fn for_nodes(&self) -> PathBuf {
        self.issue(&Holder::node(NAME, &[]), EPOCH + BRIEFLY)
    }

    /// Replaces the nodes' certificate with one that outlasts the run.
    pub fn renew_for_nodes(&self) {
        self.issue(&Holder::node(NAME, &[]), EPOCH + LONG);
    }

    /// Issues an administrator's certificate file.
    pub fn for_admins(&self) -> PathBuf {
        self.issue(&Holder::admin(NAME), EPOCH + LONG)
    }

    fn issue(&self, holder: &Holder, until: Duration) -> PathBuf {
        self.write(&holder.name, &self.authority.issue(holder, UNIX_EPOCH..UNIX_EPOCH + until).unwrap())
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.folder.path().join(name);
        fs::write(&path, text).unwrap();
        path
    }
}

/// Renews the nodes' certificate, then adds and removes users until `closing` is set.
pub async fn keep(client: Client, papers: Rc<Papers>, recorder: Arc<Recorder>, seed: u64, closing: &Cell<bool>) {
    let (mut rng, mut visits) = (StdRng::seed_from_u64(seed ^ 0x7761_7264), JoinSet::new());
    papers.renew_for_nodes();
    for number in (0..).take_while(|_| !closing.get()) {
        let (user, is_guest) = (format!("user{number}"), number == 0);
        let login =
            (!is_guest && rng.random()).then(|| Login::of(user.as_bytes(), format!("secret{number}").as_bytes()));
        // The removal must take effect whether or not these succeed.
        _ = client.change_user(&user, UserChange::Add(login.as_ref().map(|login| login.secret.digest()))).await;
        _ = client.change_user(&user, UserChange::Grant(Grants::all().0)).await;
        let file = match login {
            Some(_) => papers.write("ca", &papers.authority.believed),
            None => papers.issue(&Holder::user(&user), net::wall() + if is_guest { GUEST } else { LONG }),
        };
        let transport = Transport::new(Some(Tls::new(file)), false);
        for member in client.ring().ring.members() {
            let (user, login, transport) = (user.clone(), login.clone(), transport.clone());
            let visitor =
                Visitor { user, login, transport, node: member.node, is_native: rng.random(), stays: !is_guest };
            visits.spawn_local(timeout(LIFE, visitor.visit(recorder.clone())));
        }
        if is_guest {
            let (recorder, user) = (recorder.clone(), user.clone());
            spawn_local(async move {
                // A certificate is valid in its last second.
                sleep(GUEST + Duration::from_secs(1)).await;
                recorder.record(What::ShutOut { user, missing: vec![] });
            });
        }
        sleep(Duration::from_millis(rng.random_range(1000..2500))).await;
        if !is_guest && let Ok(report) = client.change_user(&user, UserChange::Remove).await {
            recorder
                .record(What::ShutOut { user, missing: report.missing.into_iter().map(|(node, _)| node).collect() });
        }
    }
}

/// One user's client for one node.
struct Visitor {
    user: String,
    login: Option<Login>,
    transport: Transport,
    node: NodeId,
    is_native: bool,
    /// Whether it reuses its connection. Certificate expiry affects only new connections.
    stays: bool,
}

enum Line {
    Native(FrameReader<Stream>),
    Redis(Redis),
}

impl Visitor {
    async fn visit(self, recorder: Arc<Recorder>) {
        let mut open = None;
        loop {
            let asked = turmoil::sim_elapsed().unwrap().as_micros() as Micros;
            if let Ok(Ok((line, is_served))) = timeout(PATIENCE, self.read(open.take())).await {
                open = self.stays.then_some(line);
                if is_served {
                    recorder.record(What::Served { user: self.user.clone(), node: self.node, asked });
                }
            }
            sleep(PAUSE).await;
        }
    }

    /// Sends a read that the node can serve without its peers.
    async fn read(&self, open: Option<Line>) -> io::Result<(Line, bool)> {
        let mut line = if let Some(line) = open { line } else { self.dial().await? };
        let is_served = match &mut line {
            Line::Native(reader) => {
                let options = Options { r: Some(QuorumSize::One), ..Options::default() };
                let (request, mut out) =
                    (Request { operation: Operation::Get { key: Key::bare("door") }, options }, BytesMut::new());
                frame::encode(&[ToNode::Call { id: 0, epoch: None, request }][..], 1 << 20, &mut out);
                reader.get_mut().write_all(&out).await?;
                let answers: Vec<ToClient> = reader.read_one().await?.ok_or(io::ErrorKind::UnexpectedEof)?;
                matches!(answers[..], [ToClient::Answer { result: Ok(_), .. }, ..])
            }
            Line::Redis(redis) => {
                let replies = redis.ask_all(&["KV.GET door R 1"]).await.ok_or(io::ErrorKind::UnexpectedEof)?;
                match &replies[0] {
                    Reply::Error(error) if error.starts_with("NOAUTH") => {
                        return Err(io::ErrorKind::PermissionDenied.into());
                    }
                    reply => matches!(reply, Reply::Array(_)),
                }
            }
        };
        Ok((line, is_served))
    }

    async fn dial(&self) -> io::Result<Line> {
        let Visitor { user, login, transport, node, .. } = self;
        if self.is_native {
            let role = login
                .clone()
                .map_or(Role::Client { name: user.clone() }, |login| Role::User { name: user.clone(), login });
            let (_, stream) = dial(&format!("n{node}:{PORT}"), &Hello::new(None, role), PATIENCE, transport).await?;
            return Ok(Line::Native(FrameReader::new(stream, FrameLimits::default())));
        }
        let mut redis = Redis::on(transport.connect(&format!("n{node}:{RESP_PORT}"), None).await?);
        if let Some(login) = login {
            redis.ask_all(&[&format!("AUTH {user} {}", login.secret.0)]).await;
        }
        Ok(Line::Redis(redis))
    }
}

/// Guards against the invariant passing vacuously because no user is ever served. Also checks that the TLS keys, which
/// differ in each run, do not affect the history.
#[test]
fn users_are_served_until_they_are_shut_out() {
    let events = || {
        let mut plan = Plan::locked(1);
        (plan.nodes, plan.temper.faults, plan.habits.duration) = (3, vec![], BRIEFLY);
        let report = run_checked(plan);
        Vec::from_iter(report.history.events().iter().map(ToString::to_string))
    };
    let once = events();
    for user in ["user0", "user1", "user2"] {
        let told = (1..=3).map(|node| format!("node {node} serves what {user} asked"));
        for told in told.chain([format!("{user} is shut out of all nodes but []")]) {
            assert!(once.iter().any(|event| event.contains(&told)), "never: {told}");
        }
    }
    assert!(once == events(), "the same seed gives another trace");
}
