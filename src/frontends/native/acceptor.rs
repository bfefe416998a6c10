//! The native port: performs the handshake and hands each connection to an arbiter.
//!
//! The port opens before the node is ready, because nodes need their Raft links to form a cluster. Until then, all
//! other connections are refused with the reason.
//!
//! Other nodes authenticate with a certificate, or else as [`kv_wire::proof`] describes.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use kv_core::access::Denied;
use kv_core::access::acl::DEFAULT_USER;
use kv_core::id::{NodeId, StoreId};
use kv_listener::{Frontend, SEE_LOG, wrong_port};
use kv_node::NodeHandle;
use kv_node::clients::access::{Caller, Guard};
use kv_node::clients::admission::Permit;
use kv_node::cluster::bootstrap::{Present, Reception};
use kv_node::peers::inbound;
use kv_node::stats::Counter;
use kv_wire::access::{Login, Secret};
use kv_wire::dial::send;
use kv_wire::frame::{FrameReader, GREETING};
use kv_wire::handshake::{Hello, Keeper, Refusal, Role, Welcome, check_node_version};
use kv_wire::net::{self, Detached, Listener, Stream};
use kv_wire::proof::{PROOF_REQUIRED, Proof, WRONG_PROOF};
use kv_wire::relay::RelayHello;
use kv_wire::stranger::Protocol;
use kv_wire::workload::Api;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::outdated::OutdatedNodes;
use crate::{native, relay};

/// The listener's name in logs and reports.
const NAME: &str = "native";

/// Accepts connections until `stop` changes. Each client connection holds a clone of `stop` until it has answered its
/// requests.
pub fn open(frontend: &Frontend, listener: Listener, stop: watch::Receiver<bool>) {
    let mut next = 0usize;
    let outdated = Arc::new(OutdatedNodes::new());
    frontend.open(NAME, listener, stop.clone(), move |frontend, stream, from| {
        let handshake = Handshake { frontend, from, outdated: outdated.clone(), arbiter: next, stop: stop.clone() };
        next = next.wrapping_add(1);
        handshake.run(stream)
    });
}

struct Handshake {
    frontend: Frontend,
    from: SocketAddr,
    outdated: Arc<OutdatedNodes>,
    arbiter: usize,
    stop: watch::Receiver<bool>,
}

/// A connection that passed the handshake.
struct Admitted {
    kind: Kind,
    caller: Caller,
    /// Counts towards `limits.connections_max`. Nodes need none.
    permit: Option<Permit>,
}

enum Kind {
    Client {
        node: NodeHandle,
        version: u16,
    },
    /// A client that wants to reach another node through this one.
    Relay(NodeHandle, NodeId),
    Peer {
        node: NodeHandle,
        store: StoreId,
        arbiter: usize,
        version: u16,
        _present: Present,
    },
    Keeper {
        keeper: Keeper,
        version: u16,
        /// The version of the users that admitted it, if they did.
        users_version: Option<u64>,
    },
}

impl Admitted {
    /// Applies the node that the client asked for, if any.
    fn bound_for(self, target: Option<NodeId>) -> Admitted {
        let kind = match (self.kind, target) {
            (Kind::Client { node, .. }, Some(target)) if target != node.config.node.id => Kind::Relay(node, target),
            (kind, _) => kind,
        };
        Admitted { kind, ..self }
    }
}

enum Rejection {
    /// Already recorded in the log or in the audit log.
    Logged(String),
    Refused(Refusal),
}

impl From<Denied> for Rejection {
    fn from(denied: Denied) -> Rejection {
        let how =
            if denied == Denied::Plain { ": set KV_TLS for kv-cli, or tls in a node's configuration" } else { "" };
        Rejection::Logged(denied.told() + how)
    }
}

impl From<Refusal> for Rejection {
    fn from(refusal: Refusal) -> Rejection {
        Rejection::Refused(refusal)
    }
}

impl Handshake {
    async fn run(self, stream: Stream) {
        let patience = self.frontend.patience();
        let mut stop = self.stop.clone();
        let outcome = tokio::select! {
            biased;
            // No request has been read yet.
            _ = stop.changed() => return,
            outcome = timeout(patience, self.exchange(stream)) => outcome.unwrap_or_else(|_| {
                Err(io::Error::new(io::ErrorKind::TimedOut, format!("no handshake in {} ms", patience.as_millis())))
            }),
        };
        let (frontend, from) = (self.frontend.clone(), self.from);
        let hand_off = |(admitted, stream)| self.hand_off(admitted, stream);
        let Err(error) = outcome.and_then(|outcome| outcome.map(hand_off).transpose()) else { return };
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            // Other nodes retry constantly while this one starts. `Frontend::admit` logs its own refusals.
            Some(Refusal::Starting { .. } | Refusal::TooManyConnections { .. }) => {
                frontend.stats.count(Counter::ConnectionErrors);
                log::debug!("connection from {from} closed: {error}");
            }
            _ => frontend.lost(NAME, from, &error),
        }
    }

    /// Reads the `Hello` and writes the `Welcome`. `None` if there is nothing to log: the rejection is logged already,
    /// or the client closed without sending anything, as a port check does.
    async fn exchange(&self, stream: Stream) -> io::Result<Option<(Admitted, Stream)>> {
        let stream = self.frontend.transport.accept(stream).await.inspect_err(|error| {
            if kv_wire::tls::is_distrust(error) {
                self.frontend.reception.member_calls.note_distrust(self.from.ip());
            }
        })?;
        let mut reader = FrameReader::new(stream, GREETING);
        let (answer, outcome) = match reader.read_one().await.map(|hello| hello.map(RelayHello::into_parts)) {
            Ok(None) => return Ok(None),
            Ok(Some((hello, target))) => match self.admit(&hello, &mut reader).await {
                Ok((welcome, admitted)) => (welcome, Ok(Some(admitted.bound_for(target)))),
                Err(Rejection::Logged(reason)) => (Welcome::Refused(Refusal::Unproven { reason }), Ok(None)),
                Err(Rejection::Refused(refusal)) => (Welcome::Refused(refusal.clone()), Err(io::Error::other(refusal))),
            },
            Err(error) => match Protocol::of(reader.unread()) {
                Some(other) if other != Protocol::Native => return Err(self.redirect(other, reader.get_mut()).await),
                // The decoding error could quote a secret.
                _ if self.frontend.transport.has_tls() || !self.frontend.guard.is_open() => {
                    (Welcome::Refused(Refusal::NotKv), Err(io::Error::other(Refusal::NotKv)))
                }
                _ => (Welcome::Refused(Refusal::NotKv), Err(error)),
            },
        };
        let sent = send(reader.get_mut(), &answer).await;
        match outcome {
            Ok(Some(admitted)) => {
                sent?;
                Ok(Some((admitted, reader.into_inner()?)))
            }
            refused => {
                // Deliver the refusal before closing. A node without a proof has closed already.
                let _ = reader.get_mut().shutdown().await;
                refused.map(|_| None)
            }
        }
    }

    /// Points a client of another protocol to the right port.
    async fn redirect(&self, protocol: Protocol, stream: &mut Stream) -> io::Error {
        let answer = wrong_port::answer(&self.frontend.config, Protocol::Native, protocol);
        if stream.write_all(&answer).await.is_ok() {
            net::hang_up(stream).await;
        }
        io::Error::new(io::ErrorKind::InvalidData, format!("wrong port: the client speaks {protocol}"))
    }

    async fn admit(&self, hello: &Hello, reader: &mut FrameReader<Stream>) -> Result<(Welcome, Admitted), Rejection> {
        let reception = &self.frontend.reception;
        let anonymous = Caller::new(&self.frontend.guard, NAME, self.from, reader.get_mut());
        let name = reception.name();
        let name = name.as_deref().map(String::as_str);
        anonymous.is_heard()?;
        let version = hello.agree(name)?;
        let admit_node = |node: &str| -> Result<Caller, Rejection> {
            let caller = anonymous.as_node(name, node)?;
            check_node_version(version).map_err(|error| self.too_old(node, error.to_string()))?;
            Ok(caller)
        };
        let (welcome, kind, caller) = match &hello.role {
            Role::Client { name } => return self.admit_client(version, &anonymous, name, None).await,
            Role::User { name, login } => return self.admit_client(version, &anonymous, name, Some(login)).await,
            Role::Keeper(other) => {
                let caller = admit_node(&other.node.map_or("a new node".into(), |node| format!("node {node}")))?;
                let users_version = self.authenticate_keeper(other, &caller, reader).await?;
                reception.judge_caller(other, self.frontend.env.wall_ms())?;
                if let (Some(_), Some(node)) = (other.cluster, other.node) {
                    reception.member_calls.note_member(node, Some(&other.address));
                }
                let cluster = name.unwrap_or_default().into();
                let welcome = Welcome::Keeper { version, cluster, keeper: reception.me_for(other) };
                (welcome, Kind::Keeper { keeper: other.clone(), version, users_version }, caller)
            }
            Role::Peer { node, cluster, start, callee, arbiter } => {
                let peer = format!("node {node}");
                let caller = admit_node(&peer)?;
                // First, because a node without a cluster refuses every data link.
                reception.member_calls.note_member(*node, None);
                if reception.me().cluster.is_none() {
                    return Err(self.starting(caller.holder().is_some()).into());
                }
                // Before the other checks, because the cluster's ID authenticates a caller without a certificate.
                reception.judge_peer(*cluster, *start)?;
                let node = self.frontend.node.borrow().clone().ok_or_else(|| reception.starting())?;
                if *callee != node.start.store {
                    return Err(Refusal::Store { node: node.config.node.id, store: node.start.store }.into());
                }
                if node.ring.load().ring.member(start.store).is_none() {
                    return Err(Refusal::NotAMember { store: start.store }.into());
                }
                node.redis.gate.check_peer(version).map_err(|error| self.too_old(&peer, error.to_string()))?;
                let _present = reception.enter(*start, &self.from.to_string())?;
                node.on_peer_handshake(*start);
                let welcome = accepted(version, &node);
                (
                    welcome,
                    Kind::Peer { node, store: start.store, arbiter: *arbiter as usize, version, _present },
                    caller,
                )
            }
        };
        Ok((welcome, Admitted { kind, caller, permit: None }))
    }

    /// Returns the version of the users if they admit the caller, and not a certificate or the cluster's ID.
    async fn authenticate_keeper(
        &self,
        other: &Keeper,
        caller: &Caller,
        reader: &mut FrameReader<Stream>,
    ) -> Result<Option<u64>, Rejection> {
        let Frontend { guard, reception, .. } = &self.frontend;
        let cluster = reception.me().cluster;
        // `Reception::judge_caller` compares the IDs of two members.
        if caller.holder().is_some() || cluster.is_some() && other.cluster.is_some() {
            return Ok(None);
        }
        // Read first, so that a concurrent change makes the version too old and never too new.
        let users_version = guard.current_users().version;
        if guard.is_open() {
            return Ok(Some(users_version));
        }
        // Even a member without the password must keep this node from creating a second cluster.
        if let (Some(_), Some(node)) = (other.cluster, other.node) {
            reception.member_calls.note_member(node, None);
        }
        let proof = ask_for_proof(reader).await.unwrap_or_default();
        if cluster.is_some() && proof.cluster == cluster {
            return Ok(None);
        }
        match proof.password {
            Some(password) if is_unrestricted_password(guard, &password) => Ok(Some(users_version)),
            Some(_) => {
                caller.refuse(Some(DEFAULT_USER), Denied::WrongSecret);
                Err(Rejection::Logged(WRONG_PROOF.into()))
            }
            None => {
                caller.refuse(None, Denied::Nameless);
                Err(Rejection::Logged(PROOF_REQUIRED.into()))
            }
        }
    }

    /// The reason can name paths and other nodes, so only an open node gives it to every caller.
    fn starting(&self, is_trusted: bool) -> Refusal {
        if is_trusted || self.frontend.guard.is_open() {
            return self.frontend.reception.starting();
        }
        Refusal::Starting { reason: SEE_LOG.into() }
    }

    fn too_old(&self, node: &str, reason: String) -> Rejection {
        self.frontend.stats.count(Counter::ConnectionErrors);
        self.outdated.log(node, self.from.ip(), &reason);
        Rejection::Logged(reason)
    }

    async fn admit_client(
        &self,
        version: u16,
        anonymous: &Caller,
        program: &str,
        login: Option<&Login>,
    ) -> Result<(Welcome, Admitted), Rejection> {
        let Frontend { node, config, reception, .. } = &self.frontend;
        let Some(node) = node.borrow().clone() else {
            // The users may be outdated, so only a certificate can identify an administrator.
            let is_admin =
                anonymous.holder().zip(reception.name()).is_some_and(|(holder, name)| holder.is_admin(&name));
            return Err(self.starting(is_admin).into());
        };
        if let Some(login) = login {
            let verified = node.verify_password(anonymous, login).await;
            verified.map_err(|failure| Refusal::Starting { reason: failure.to_string() })?;
        }
        let caller = node.log_in(anonymous, program, login)?;
        let permit = self.frontend.admit(Api::Native, self.from);
        let permit = permit.ok_or(Refusal::TooManyConnections { limit: config.limits.connections_max })?;
        Ok((accepted(version, &node), Admitted { kind: Kind::Client { node, version }, caller, permit: Some(permit) }))
    }

    fn hand_off(self, admitted: Admitted, stream: Stream) -> io::Result<()> {
        let Handshake { frontend, from, arbiter, stop, .. } = self;
        let stream = net::detach(stream)?;
        let arbiter = match &admitted.kind {
            Kind::Peer { arbiter, .. } => *arbiter,
            _ => arbiter,
        } % frontend.env.arbiters();
        let env = frontend.env.clone();
        env.spawn(arbiter, move || async move {
            if let Err(error) = serve(&frontend, admitted, arbiter, stream, stop).await {
                frontend.stats.count(Counter::ConnectionErrors);
                log::info!("connection from {from} closed: {error}");
            }
        });
        Ok(())
    }
}

/// Only client connections keep `stop`, because shutdown waits only for them.
async fn serve(
    frontend: &Frontend,
    admitted: Admitted,
    arbiter: usize,
    stream: Detached,
    stop: watch::Receiver<bool>,
) -> io::Result<()> {
    let Admitted { kind, caller, permit: _permit } = admitted;
    match kind {
        Kind::Client { node, version } => native::serve(node, caller, version, arbiter, stream.attach()?, stop).await,
        Kind::Relay(node, target) => {
            drop(stop);
            // The connection to the target takes another descriptor.
            let permit = frontend.admit(Api::Native, caller.from());
            relay::serve(node, target, permit, stream.attach()?).await
        }
        Kind::Peer { node, store, version, _present, .. } => {
            drop(stop);
            inbound::serve_peer(node, arbiter, store, version, stream.attach()?).await
        }
        Kind::Keeper { keeper, version, users_version } => {
            drop(stop);
            // A member's coordination link carries no values, so an older release may keep it.
            let refusal = frontend.node.borrow().as_ref().and_then(|node| node.redis.gate.check_peer(version).err());
            match refusal.filter(|_| keeper.cluster.is_none()) {
                Some(refusal) => Reception::refuse_join(stream.attach()?, refusal.to_string()).await,
                None => frontend.reception.serve(keeper, version, users_version, stream, frontend.env.wall_ms()).await,
            }
        }
    }
}

/// `None` if the caller closes the connection or sends anything else.
async fn ask_for_proof(reader: &mut FrameReader<Stream>) -> Option<Proof> {
    send(reader.get_mut(), &Welcome::Refused(Refusal::Unproven { reason: PROOF_REQUIRED.into() })).await.ok()?;
    reader.read_one().await.ok()?
}

/// A node gets all data and users, so the password of a restricted user must not admit one. Other users than the
/// default one count, because that one may be restricted or off.
fn is_unrestricted_password(guard: &Guard, password: &Secret) -> bool {
    let users = guard.current_users();
    if users.default_user().permissions.allows_everything() && guard.accepts_default_password(password) {
        return true;
    }
    let digest = password.digest();
    let mut unrestricted = users.acl_users().values().filter(|user| user.is_on && user.permissions.allows_everything());
    unrestricted.any(|user| user.passwords.listed().contains(&digest))
}

fn accepted(version: u16, node: &NodeHandle) -> Welcome {
    let limits = &node.config.node.limits;
    Welcome::Accepted {
        version,
        cluster: node.config.cluster.name.clone(),
        node: node.config.node.id,
        store: node.start.store,
        frame_bytes_max: limits.frame_bytes_max,
        in_flight_max: limits.connection_calls_max,
    }
}
