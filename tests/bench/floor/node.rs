//! The baseline's server processes, which are copies of this program.
//!
//! Each listens on a free port, prints its address, and serves until its standard input closes, so it cannot outlive
//! its parent.

use std::cell::RefCell;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::process::{Command, Stdio};
use std::rc::Rc;

use clap::Args;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::spawn_local;

use super::link::{self, Flusher, Inbox, Outbox};
use crate::BenchError;
use crate::machine::Process;

#[derive(Args)]
pub struct FloorNode {
    /// Peer to forward each request to; without peers, answer requests directly
    #[arg(long)]
    peer: Vec<SocketAddr>,
    /// Size in bytes of a direct answer
    #[arg(long, default_value_t = 0)]
    answer_bytes: u32,
}

impl FloorNode {
    pub async fn execute(self) -> Result<(), BenchError> {
        std::thread::spawn(|| {
            // Both end of file and an error mean that the parent has exited.
            let _ = io::stdin().read_to_end(&mut Vec::new());
            std::process::exit(0);
        });
        let listener = TcpListener::bind("127.0.0.1:0").await.map_err(BenchError::io("listen"))?;
        let address = listener.local_addr().map_err(BenchError::io("listen"))?;
        println!("{address}");
        io::stdout().flush().map_err(BenchError::io("print the address"))?;
        self.serve(listener).await.map_err(BenchError::io("serve the baseline"))
    }

    async fn serve(self, listener: TcpListener) -> io::Result<()> {
        let flusher = Rc::new(Flusher::default());
        spawn_local(flusher.clone().run());
        let mut peers = Vec::new();
        for address in &self.peer {
            peers.push(link::open(TcpStream::connect(address).await?, &flusher)?);
        }
        let (inboxes, outboxes): (Vec<_>, Vec<_>) = peers.into_iter().unzip();
        let coordinator = Rc::new(Coordinator { peers: outboxes, pending: RefCell::default() });
        for inbox in inboxes {
            spawn_local(coordinator.clone().serve_peer(inbox));
        }
        let answer = vec![b'v'; self.answer_bytes as usize];
        loop {
            let (inbox, outbox) = link::open(listener.accept().await?.0, &flusher)?;
            if self.peer.is_empty() {
                spawn_local(answer_all(inbox, outbox, answer.clone()));
            } else {
                spawn_local(coordinator.clone().serve_client(inbox, outbox));
            }
        }
    }
}

/// Serves one connection of a replica (B or C).
async fn answer_all(mut inbox: Inbox, outbox: Rc<Outbox>, answer: Vec<u8>) {
    let mut requests = Vec::new();
    while inbox.read(&mut requests).await.unwrap_or(false) {
        requests.drain(..).for_each(|request| outbox.send(request.id, &answer));
    }
}

/// Forwards each request to all peers and returns the first reply (process A).
struct Coordinator {
    peers: Vec<Rc<Outbox>>,
    pending: RefCell<Pending>,
}

impl Coordinator {
    async fn serve_client(self: Rc<Self>, mut inbox: Inbox, outbox: Rc<Outbox>) {
        let mut requests = Vec::new();
        while inbox.read(&mut requests).await.unwrap_or(false) {
            for request in requests.drain(..) {
                let slot = self.pending.borrow_mut().insert(&outbox, request.id, self.peers.len());
                self.peers.iter().for_each(|peer| peer.send(slot, &request.payload));
            }
        }
    }

    async fn serve_peer(self: Rc<Self>, mut inbox: Inbox) {
        let mut answers = Vec::new();
        while inbox.read(&mut answers).await.unwrap_or(false) {
            let mut pending = self.pending.borrow_mut();
            for answer in answers.drain(..) {
                if let Some((client, id)) = pending.answered(answer.id) {
                    client.send(id, &answer.payload);
                }
            }
        }
    }
}

/// Requests that wait for peers. A slot's index is the message ID sent to them, and is reused once all have replied.
#[derive(Default)]
struct Pending {
    slots: Vec<Waiting>,
    free: Vec<u32>,
}

struct Waiting {
    /// The client and its request ID; taken by the first reply.
    client: Option<(Rc<Outbox>, u32)>,
    /// Peers that have not answered.
    left: usize,
}

impl Pending {
    fn insert(&mut self, client: &Rc<Outbox>, id: u32, peers: usize) -> u32 {
        let waiting = Waiting { client: Some((client.clone(), id)), left: peers };
        match self.free.pop() {
            Some(slot) => {
                self.slots[slot as usize] = waiting;
                slot
            }
            None => {
                self.slots.push(waiting);
                self.slots.len() as u32 - 1
            }
        }
    }

    fn answered(&mut self, slot: u32) -> Option<(Rc<Outbox>, u32)> {
        let waiting = self.slots.get_mut(slot as usize)?;
        waiting.left = waiting.left.saturating_sub(1);
        if waiting.left == 0 {
            self.free.push(slot);
        }
        waiting.client.take()
    }
}

/// Starts a server process, and returns it with its address.
pub fn spawn(peers: &[(Process, SocketAddr)], answer_bytes: u32) -> io::Result<(Process, SocketAddr)> {
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["floor-node", "--answer-bytes", &answer_bytes.to_string()]);
    command.args(peers.iter().map(|(_, address)| format!("--peer={address}")));
    let mut process = Process(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn()?);
    let mut line = String::new();
    BufReader::new(process.0.stdout.take().expect("it is piped")).read_line(&mut line)?;
    Ok((process, line.trim().parse().map_err(|_| io::Error::other("it did not print its address"))?))
}
