//! The door: accepts, greets, and passes each connection to whoever will serve it.
//!
//! It opens before the node serves anything, because nodes must hear each other to agree on who they are: until then links
//! of the coordination service pass, and all others are told what the node waits for.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use bytes::BytesMut;
use tokio::io::AsyncWriteExt;
use tokio::sync::watch;
use tokio::time::timeout;

use super::door::{Door, SEE_LOG};
use super::{native, stranger};
use crate::core::access::Denied;
use crate::core::id::StoreId;
use crate::node::access::Caller;
use crate::node::admission::{Admission, Permit};
use crate::node::bootstrap::Present;
use crate::node::stats::Counter;
use crate::node::{NodeHandle, inbound};
use crate::wire::access::Login;
use crate::wire::frame::{self, FrameReader, GREETING};
use crate::wire::handshake::{Hello, Keeper, Refusal, Role, VERSION_OF_USERS, Welcome};
use crate::wire::net::{self, Detached, Listener, Stream};
use crate::wire::stranger::Protocol;

/// What the door is called in logs and reports.
const NAME: &str = "native";

/// Accepts connections until `stop` says so. Applications' connections hold on to `stop` until all that they asked is
/// answered.
pub fn open(door: &Door, listener: Listener, stop: watch::Receiver<bool>) {
    let (permits, mut next) = (Admission::new(door.config.limits.connections_max), 0usize);
    door.open(NAME, listener, stop.clone(), move |door, stream, from| {
        let greeting = Greeting { door, from, permits: permits.clone(), arbiter: next, stop: stop.clone() };
        next = next.wrapping_add(1);
        greeting.greet(stream)
    });
}

struct Greeting {
    door: Door,
    from: SocketAddr,
    permits: Arc<Admission>,
    arbiter: usize,
    stop: watch::Receiver<bool>,
}

/// A caller that is let in.
struct Guest {
    kind: Kind,
    caller: Caller,
    /// Taken for as long as the connection is open. Nodes come in without one, too.
    permit: Option<Permit>,
}

enum Kind {
    Client(NodeHandle),
    Peer { node: NodeHandle, store: StoreId, arbiter: usize, version: u16, _present: Present },
    Keeper(Keeper),
}

/// Why one is not.
enum NotLetIn {
    /// The audit log has it.
    Denied(Denied),
    Refused(Refusal),
}

impl From<Denied> for NotLetIn {
    fn from(denied: Denied) -> NotLetIn {
        NotLetIn::Denied(denied)
    }
}

impl From<Refusal> for NotLetIn {
    fn from(refusal: Refusal) -> NotLetIn {
        NotLetIn::Refused(refusal)
    }
}

impl Greeting {
    async fn greet(self, stream: Stream) {
        let patience = self.door.patience();
        let mut stop = self.stop.clone();
        let greeted = tokio::select! {
            biased;
            // Whoever was not welcomed has asked for nothing yet.
            _ = stop.changed() => return,
            greeted = timeout(patience, self.exchange(stream)) => greeted.unwrap_or_else(|_| {
                Err(io::Error::new(io::ErrorKind::TimedOut, format!("no greeting in {} ms", patience.as_millis())))
            }),
        };
        let (door, from) = (self.door.clone(), self.from);
        let pass_on = |(guest, stream)| self.pass_on(guest, stream);
        let Err(error) = greeted.and_then(|greeted| greeted.map(pass_on).transpose()) else { return };
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            // While the node starts, the others knock again and again.
            Some(Refusal::Starting { .. }) => {
                door.stats.count(Counter::ConnectionErrors);
                log::debug!("connection from {from} closed: {error}");
            }
            _ => door.lost(NAME, from, &error),
        }
    }

    /// Hello and Welcome. `None`: there is nothing more to tell of the caller, who went away without a word, as a port check does, or was denied.
    async fn exchange(&self, stream: Stream) -> io::Result<Option<(Guest, Stream)>> {
        let stream = self.door.transport.accept(stream).await?;
        let mut reader = FrameReader::new(stream, GREETING);
        let (answer, greeted) = match reader.read_one::<Hello>().await {
            Ok(None) => return Ok(None),
            Ok(Some(hello)) => match self.judge(&hello, reader.get_mut()) {
                Ok((welcome, guest)) => (welcome, Ok(Some(guest))),
                Err(NotLetIn::Denied(denied)) => (Welcome::Refused(unproven(&denied, &hello)), Ok(None)),
                Err(NotLetIn::Refused(refusal)) => (Welcome::Refused(refusal.clone()), Err(io::Error::other(refusal))),
            },
            Err(error) => match Protocol::of(reader.unread()) {
                Some(other) if other != Protocol::Native => return Err(self.direct(other, reader.get_mut()).await),
                // What is wrong with a greeting would be told in its own words, and a secret may be among them.
                _ if self.door.transport.has_tls() => {
                    (Welcome::Refused(Refusal::NotKv), Err(io::Error::other(Refusal::NotKv)))
                }
                _ => (Welcome::Refused(Refusal::NotKv), Err(error)),
            },
        };
        let mut greeting = BytesMut::new();
        frame::encode(&answer, GREETING.frame_bytes_max, &mut greeting);
        reader.get_mut().write_all(&greeting).await?;
        reader.get_mut().flush().await?;
        match greeted {
            Ok(Some(guest)) => Ok(Some((guest, reader.into_inner()?))),
            refused => {
                // The refusal is to arrive before the connection ends.
                let _ = reader.get_mut().shutdown().await;
                refused.map(|_| None)
            }
        }
    }

    /// Tells somebody who speaks another protocol where that is spoken.
    async fn direct(&self, protocol: Protocol, stream: &mut Stream) -> io::Error {
        let answer = stranger::answer(&self.door.config, Protocol::Native, protocol);
        if stream.write_all(&answer).await.is_ok() {
            net::hang_up(stream).await;
        }
        io::Error::new(io::ErrorKind::InvalidData, format!("it speaks {protocol}, and was told where that is spoken"))
    }

    fn judge(&self, hello: &Hello, stream: &Stream) -> Result<(Welcome, Guest), NotLetIn> {
        let (reception, stranger) = (&self.door.reception, Caller::new(&self.door.guard, NAME, self.from, stream));
        let name = reception.name();
        let name = name.as_deref().map(String::as_str);
        stranger.is_heard()?;
        let version = hello.agree(name)?;
        let (welcome, kind, caller) = match &hello.role {
            Role::Client { name } => return self.application(version, &stranger, name, None),
            Role::User { name, login } => return self.application(version, &stranger, name, Some(login)),
            Role::Keeper(other) => {
                let caller =
                    stranger.as_node(name, &other.node.map_or("a new node".into(), |node| format!("node {node}")))?;
                reception.judge_caller(other, self.door.env.wall_ms())?;
                let welcome =
                    Welcome::Keeper { version, cluster: name.unwrap_or_default().into(), keeper: reception.me() };
                (welcome, Kind::Keeper(other.clone()), caller)
            }
            Role::Peer { node, cluster, start, callee, arbiter } => {
                let caller = stranger.as_node(name, &format!("node {node}"))?;
                reception.judge_peer(*cluster, *start)?;
                let node = self.door.node.borrow().clone().ok_or_else(|| reception.starting())?;
                if *callee != node.start.store {
                    return Err(Refusal::Store { node: node.config.node.id, store: node.start.store }.into());
                }
                if node.ring.load().ring.member(start.store).is_none() {
                    return Err(Refusal::NotAMember { store: start.store }.into());
                }
                let _present = reception.enter(*start, &self.from.to_string())?;
                let welcome = accepted(version, &node);
                (
                    welcome,
                    Kind::Peer { node, store: start.store, arbiter: *arbiter as usize, version, _present },
                    caller,
                )
            }
        };
        Ok((welcome, Guest { kind, caller, permit: self.permits.admit() }))
    }

    fn application(
        &self,
        version: u16,
        stranger: &Caller,
        program: &str,
        login: Option<&Login>,
    ) -> Result<(Welcome, Guest), NotLetIn> {
        let Door { node, config, reception, .. } = &self.door;
        let Some(node) = node.borrow().clone() else {
            // Users are not known yet.
            let is_admin = stranger.holder().zip(reception.name()).is_some_and(|(holder, name)| holder.is_admin(&name));
            let is_told = is_admin || !config.is_locked();
            return Err(
                if is_told { reception.starting() } else { Refusal::Starting { reason: SEE_LOG.into() } }.into()
            );
        };
        let caller = node.log_in(stranger, program, login)?;
        let permit =
            self.permits.admit().ok_or(Refusal::TooManyConnections { limit: config.limits.connections_max })?;
        Ok((accepted(version, &node), Guest { kind: Kind::Client(node), caller, permit: Some(permit) }))
    }

    fn pass_on(self, guest: Guest, stream: Stream) -> io::Result<()> {
        let Greeting { door, from, arbiter, stop, .. } = self;
        let stream = net::detach(stream)?;
        let arbiter = match &guest.kind {
            Kind::Peer { arbiter, .. } => *arbiter,
            _ => arbiter,
        } % door.env.arbiters();
        let env = door.env.clone();
        env.spawn(arbiter, move || async move {
            if let Err(error) = serve(&door, guest, arbiter, stream, stop).await {
                door.stats.count(Counter::ConnectionErrors);
                log::info!("connection from {from} closed: {error}");
            }
        });
        Ok(())
    }
}

/// Serves a connection to its end. An application holds on to `stop`: the node waits for it.
async fn serve(
    door: &Door,
    guest: Guest,
    arbiter: usize,
    stream: Detached,
    stop: watch::Receiver<bool>,
) -> io::Result<()> {
    let Guest { kind, caller, permit: _permit } = guest;
    match kind {
        Kind::Client(node) => native::serve(node, caller, arbiter, stream.attach()?, stop).await,
        Kind::Peer { node, store, version, _present, .. } => {
            drop(stop);
            inbound::serve_peer(node, arbiter, store, version, stream.attach()?).await
        }
        Kind::Keeper(keeper) => {
            drop(stop);
            door.reception.serve(keeper, stream, door.env.wall_ms()).await
        }
    }
}

fn unproven(denied: &Denied, hello: &Hello) -> Refusal {
    let how = if *denied == Denied::Plain {
        ": name a certificate, for kv-cli in KV_TLS, for a node in its file (tls)"
    } else {
        ""
    };
    let reason = denied.told() + how;
    // The first release knows no other refusal that carries a sentence.
    if hello.newest < VERSION_OF_USERS { Refusal::Starting { reason } } else { Refusal::Unproven { reason } }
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
