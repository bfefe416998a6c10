//! The baseline's server processes, which are copies of this program.
//!
//! Each listens on a free port, prints its address, and serves until its standard input closes, so it cannot outlive
//! its parent.

use std::cell::RefCell;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::SocketAddr;
use std::process::{Child, Command, Stdio};
use std::rc::Rc;

use clap::Args;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{LocalSet, spawn_local};

use super::Direction;
use super::link::{self, Flusher, Inbox, Outbox};
use crate::BenchError;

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
        LocalSet::new().run_until(self.serve(listener)).await.map_err(BenchError::io("serve the baseline"))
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

/// The running server processes, killed on drop.
pub struct Processes {
    children: Vec<Child>,
    coordinator: SocketAddr,
}

impl Processes {
    /// Starts the replicas (one for reads, two for writes), then the coordinator.
    pub fn start(direction: Direction, value_bytes: u32) -> Result<Processes, BenchError> {
        let (copies, answer_bytes) = match direction {
            Direction::Reads => (1, value_bytes),
            Direction::Writes => (2, 0),
        };
        let mut processes = Processes { children: Vec::new(), coordinator: SocketAddr::from(([127, 0, 0, 1], 0)) };
        let mut peers = Vec::new();
        for _ in 0..copies {
            let address = processes.spawn(&["--answer-bytes".into(), answer_bytes.to_string()])?;
            peers.extend(["--peer".into(), address.to_string()]);
        }
        processes.coordinator = processes.spawn(&peers)?;
        Ok(processes)
    }

    pub fn coordinator(&self) -> SocketAddr {
        self.coordinator
    }

    fn spawn(&mut self, arguments: &[String]) -> Result<SocketAddr, BenchError> {
        let itself = std::env::current_exe().map_err(BenchError::io("locate kv-bench"))?;
        let mut child = Command::new(itself)
            .arg("floor-node")
            .args(arguments)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .map_err(BenchError::io("start a baseline server"))?;
        let stdout = child.stdout.take().expect("it is piped");
        self.children.push(child);
        let mut line = String::new();
        BufReader::new(stdout).read_line(&mut line).map_err(BenchError::io("read a baseline server's address"))?;
        line.trim().parse().map_err(|_| BenchError::Cluster("a baseline server did not start".into()))
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for child in &mut self.children {
            // The process may have exited already.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}
