//! Runs import writes concurrently, while keeping the writes to each key in order.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::time::Instant;

use bytes::Bytes;
use futures_util::FutureExt;
use kv_admin::EvictionCheck;
use kv_cli_runtime::{CliError, InFlight};
use kv_client::{Client, ClientError};
use kv_core::key::Token;
use tokio::task::JoinSet;

use crate::entry::Entry;
use crate::pager::{Pager, SentPage};
use crate::writer::{self, Outcome, WriteOptions};

pub struct Scheduler {
    pub client: Client,
    pub options: WriteOptions,
    /// See [`WriteOptions::is_new`].
    pub empty_buckets: BTreeSet<Bytes>,
    pub evictions: EvictionCheck,
    in_flight: InFlight,
    running: JoinSet<Answered>,
    pager: Pager<Job>,
    running_pages: usize,
    /// Those that [`Scheduler::next`] has yet to return.
    answered: VecDeque<(Job, Result<Outcome, ClientError>)>,
    /// The jobs queued behind each running write. Keys with the same token share a queue, which is harmless.
    queues: HashMap<Token, VecDeque<Job>>,
    /// The line and sequence number of each unfinished job.
    begun: BTreeSet<(u64, u64)>,
    count: u64,
}

struct Job {
    entry: Entry,
    number: u64,
    bytes: usize,
    sent: Instant,
}

enum Answered {
    Key(Job, Result<Outcome, ClientError>),
    Page(SentPage<Job>),
}

impl Scheduler {
    pub async fn new(client: Client, options: WriteOptions, most: u16) -> Scheduler {
        Scheduler {
            evictions: EvictionCheck::start(&client).await,
            client,
            options,
            empty_buckets: BTreeSet::new(),
            in_flight: InFlight::new(most),
            running: JoinSet::new(),
            pager: Pager::default(),
            running_pages: 0,
            answered: VecDeque::new(),
            queues: HashMap::new(),
            begun: BTreeSet::new(),
            count: 0,
        }
    }

    pub fn has_room(&self) -> bool {
        self.in_flight.has_room()
    }

    pub fn is_done(&self) -> bool {
        self.begun.is_empty()
    }

    /// The first line with an unfinished job.
    pub fn first_line(&self) -> Option<u64> {
        self.begun.first().map(|(line, _)| *line)
    }

    /// Starts writing `entry`, or queues it behind earlier entries for the same key.
    pub fn begin(&mut self, entry: Entry, bytes: usize) {
        self.in_flight.begin(bytes);
        self.count += 1;
        self.begun.insert((entry.line, self.count));
        let token = entry.key.token();
        let job = Job { entry, number: self.count, bytes, sent: Instant::now() };
        match self.queues.get_mut(&token) {
            Some(waiting) => waiting.push_back(job),
            None => {
                self.queues.insert(token, VecDeque::new());
                self.send(job);
            }
        }
    }

    /// Waits for the next job to finish. Returns `None` if none is running.
    pub async fn next(&mut self) -> Option<Result<(Entry, Result<Outcome, ClientError>), CliError>> {
        let (job, result) = loop {
            if let Some(answered) = self.answered.pop_front() {
                break answered;
            }
            // A page grows only while another is on its way, so that no key waits for others.
            if self.running_pages == 0 && !self.pager.is_empty() {
                self.send_page();
            }
            match self.running.join_next().await? {
                Ok(Answered::Key(job, result)) => break (job, result),
                Ok(Answered::Page(page)) => self.on_page(page),
                Err(error) => return Some(Err(error.into())),
            }
        };
        Some(Ok(self.end(job, result)))
    }

    /// Like [`Scheduler::next`], if that need not wait.
    pub fn next_finished(&mut self) -> Option<(Entry, Result<Outcome, ClientError>)> {
        let (job, result) = self.answered.pop_front()?;
        Some(self.end(job, result))
    }

    fn end(&mut self, job: Job, result: Result<Outcome, ClientError>) -> (Entry, Result<Outcome, ClientError>) {
        self.in_flight.end(job.bytes, job.sent, Instant::now());
        if let Ok(Outcome::Written(_)) = result {
            self.evictions.on_write(&job.entry.key.bucket);
        }
        self.begun.remove(&(job.entry.line, job.number));
        let token = job.entry.key.token();
        match self.queues.get_mut(&token).and_then(VecDeque::pop_front) {
            Some(next) => self.send(Job { sent: Instant::now(), ..next }),
            None => drop(self.queues.remove(&token)),
        }
        (job.entry, result)
    }

    fn send(&mut self, job: Job) {
        // The keys that a page leaves over get a second attempt.
        let may_page = !self.options.is_single_attempt;
        let is_new = self.empty_buckets.contains(&job.entry.key.bucket);
        let Some(key) = may_page.then(|| self.pager.encode(&self.client, &job.entry, is_new)).flatten() else {
            return self.send_alone(job, is_new);
        };
        if !self.pager.has_room_for(&job.entry.key.bucket) {
            self.send_page();
        }
        self.pager.add(job.entry.key.bucket.clone(), key, job);
    }

    fn send_page(&mut self) {
        self.running_pages += 1;
        self.running.spawn(self.pager.send(self.client.clone(), !self.options.skip_existing).map(Answered::Page));
    }

    fn on_page(&mut self, page: SentPage<Job>) {
        self.running_pages -= 1;
        for (job, is_written) in self.pager.finish(page) {
            if is_written {
                self.answered.push_back((job, Ok(Outcome::Written(1))));
            } else {
                // Some replicas may have the key by now.
                self.send_alone(job, false);
            }
        }
    }

    fn send_alone(&mut self, job: Job, is_new: bool) {
        let client = self.client.clone();
        let options = WriteOptions { is_new, ..self.options };
        self.running.spawn(async move {
            let result = writer::write(&client, &job.entry, options).await;
            Answered::Key(job, result)
        });
    }
}
