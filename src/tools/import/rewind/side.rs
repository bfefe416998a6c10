//! One side of a comparison: the selected entries of a backup or of a cluster, in an order that both sides share.

use std::collections::VecDeque;

use bytes::Bytes;
use kv_backup::gap::Gap;
use kv_backup::objects::{Chunk, Entry};
use kv_backup::source::keep_during;
use kv_backup::stored::Reader;
use kv_cli_runtime::CliError;
use kv_client::Backup;
use kv_core::id::Partition;
use kv_core::key::Key;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use super::keys::Selection;
use super::spool::Spool;

pub struct Side {
    pub source: Source,
    selection: Selection,
    /// The rest of the source's last page.
    page: VecDeque<Entry>,
    is_source_finished: bool,
    /// Set if the other side has more partitions.
    splitter: Option<Splitter>,
    /// The entries that have been read, selected or not.
    pub entries_read: u64,
}

pub enum Source {
    Backup { reader: Reader, is_damaged: bool },
    Cluster(ClusterReader),
}

/// Reads ahead, so that the nodes work while the backup is decoded.
pub struct ClusterReader {
    pages: mpsc::Receiver<Vec<Entry>>,
    task: Option<JoinHandle<Result<Vec<Gap>, CliError>>>,
    /// Valid at the end.
    pub gaps: Vec<Gap>,
}

/// Partitions nest, so the order for more partitions results from a stable sort of each of the source's own.
struct Splitter {
    own_partitions: u32,
    partitions: u32,
    spool: Spool<Entry>,
    offsets: VecDeque<(Partition, u64)>,
    next: Option<Entry>,
}

impl Side {
    pub fn new(source: Source, selection: Selection, own_partitions: u32, partitions: u32) -> Result<Side, CliError> {
        let page = VecDeque::new();
        let mut side = Side { source, selection, page, is_source_finished: false, splitter: None, entries_read: 0 };
        if own_partitions < partitions {
            let spool = Spool::create()?;
            side.splitter = Some(Splitter { own_partitions, partitions, spool, offsets: VecDeque::new(), next: None });
        }
        Ok(side)
    }

    /// `None` at the end, and until [`Side::fill`] has run.
    pub fn peek(&self) -> Option<&Entry> {
        match &self.splitter {
            Some(splitter) => splitter.next.as_ref(),
            None => self.page.front(),
        }
    }

    pub fn pop(&mut self) -> Option<Entry> {
        match &mut self.splitter {
            Some(splitter) => splitter.next.take(),
            None => self.page.pop_front(),
        }
    }

    /// Removes the next entry if it has this key, as the segments of a large collection do.
    pub async fn pop_of(&mut self, key: &Key) -> Result<Option<Bytes>, CliError> {
        self.fill().await?;
        let has_key = self.peek().is_some_and(|(next, _)| next == key);
        Ok(if has_key { self.pop().map(|(_, entry)| entry) } else { None })
    }

    pub async fn fill(&mut self) -> Result<(), CliError> {
        if self.peek().is_some() {
            return Ok(());
        }
        let Some(mut splitter) = self.splitter.take() else { return self.fill_page().await };
        if splitter.offsets.is_empty() {
            self.split_partition(&mut splitter).await?;
        }
        if let Some((_, mut offset)) = splitter.offsets.pop_front() {
            splitter.next = splitter.spool.read(&mut offset)?;
        }
        self.splitter = Some(splitter);
        Ok(())
    }

    async fn split_partition(&mut self, splitter: &mut Splitter) -> Result<(), CliError> {
        self.fill_page().await?;
        let own_partition = |(key, _): &Entry| key.token().partition(splitter.own_partitions);
        let Some(current) = self.page.front().map(own_partition) else { return Ok(()) };
        splitter.spool = Spool::create()?;
        while let Some(entry) = self.page.pop_front_if(|entry| own_partition(entry) == current) {
            splitter.offsets.push_back((entry.0.token().partition(splitter.partitions), splitter.spool.push(&entry)?));
            self.fill_page().await?;
        }
        splitter.offsets.make_contiguous().sort_unstable();
        Ok(())
    }

    async fn fill_page(&mut self) -> Result<(), CliError> {
        while self.page.is_empty() && !self.is_source_finished {
            let page = self.source.next_page().await?;
            self.is_source_finished = page.is_none();
            let mut page = page.unwrap_or_default();
            self.entries_read += page.len() as u64;
            page.retain(|(key, _)| self.selection.contains(key));
            self.page = page.into();
        }
        Ok(())
    }
}

impl Source {
    async fn next_page(&mut self) -> Result<Option<Vec<Entry>>, CliError> {
        // Signals are delivered, and other tasks run, only while the runtime has control.
        tokio::task::yield_now().await;
        match self {
            Source::Backup { reader, is_damaged } => Ok(match reader.next().await? {
                Some(Chunk::Intact(entries, _)) => Some(entries),
                Some(Chunk::Corrupt) => {
                    *is_damaged = true;
                    Some(vec![])
                }
                None => {
                    *is_damaged |= reader.damage().is_some();
                    None
                }
            }),
            Source::Cluster(reader) => match reader.pages.recv().await {
                Some(page) => Ok(Some(page)),
                None => reader.close().await.map(|()| None),
            },
        }
    }
}

impl ClusterReader {
    pub fn start(mut snapshots: Backup) -> ClusterReader {
        let (sender, pages) = mpsc::channel(2);
        let task = tokio::spawn(async move {
            let sent = send_pages(&mut snapshots, sender).await;
            snapshots.release().await;
            sent.map(|()| snapshots.admin().incomplete_buckets().into_iter().map(Gap::from).collect())
        });
        ClusterReader { pages, task: Some(task), gaps: vec![] }
    }

    /// Returns once the nodes have released their snapshots.
    pub async fn close(&mut self) -> Result<(), CliError> {
        self.pages.close();
        if let Some(task) = self.task.take() {
            self.gaps = task.await??;
        }
        Ok(())
    }
}

async fn send_pages(snapshots: &mut Backup, sender: mpsc::Sender<Vec<Entry>>) -> Result<(), CliError> {
    while let Some(page) = snapshots.next_page().await? {
        if keep_during(snapshots, sender.send(page.objects)).await?.is_err() {
            break;
        }
    }
    Ok(())
}
