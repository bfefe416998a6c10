//! Writes one chain. Each step can be cancelled, and then only repeats some batches in the next segment.

use bytes::Bytes;
use kv_cli_runtime::CliError;
use kv_core::msgpack;
use kv_transactions::history::pages::follow_clock;
use kv_wire::history::{CLOCK_SET_BACK, Position};
use tokio::time::Instant;

use crate::clock::SetBackAt;
use crate::format::{BASE, CHAIN, ChainManifest, Directory, SEGMENT, Segment, ShardName};
use crate::index::{Chain, SegmentFile};
use crate::pruning::delete_chain;
use crate::session::{FailureLog, Session};
use crate::source::{Base, Read};

/// Before compression. One page can exceed them.
const SEGMENT_BYTES: usize = 3 << 20;
const PART_BYTES: usize = 8 << 20;
/// Limits the time and the memory for listing a chain.
const SEGMENTS_MAX: u64 = 50_000;

pub struct ChainWriter<'a> {
    session: &'a Session,
    directory: Directory,
    pub chain: Chain,
    position: Position,
    /// The leader's time of the last batch, or zero.
    leader_ms: u64,
    /// If the log shows that the clock was set back, this is when.
    set_back_at: SetBackAt,
    /// Whether the base and the manifest are stored.
    is_usable: bool,
    failures: FailureLog,
}

/// Why a chain cannot continue.
pub struct Gap(pub String);

impl<'a> ChainWriter<'a> {
    fn new(session: &'a Session, chain: Chain, position: Position) -> ChainWriter<'a> {
        let directory = session.root.child(&chain.name);
        let failures = FailureLog::new(format!("archive {}", chain.manifest.shard));
        let set_back_at = SetBackAt::Unknown;
        ChainWriter { session, directory, chain, position, leader_ms: 0, set_back_at, is_usable: false, failures }
    }

    fn starting_at(session: &'a Session, shard: &ShardName, start: Position) -> ChainWriter<'a> {
        let is_encrypted = session.root.codec.encrypts();
        let manifest = ChainManifest { shard: shard.clone(), start, base: vec![], is_encrypted };
        let writer = ChainWriter::new(session, Chain::new(session.new_chain_name(), manifest), start);
        ChainWriter { set_back_at: SetBackAt::After(session.clock.last().sent), ..writer }
    }

    /// `None` if the last segment is damaged.
    pub async fn resume(session: &'a Session, chain: Chain) -> Result<Option<ChainWriter<'a>>, CliError> {
        let mut position = chain.manifest.start;
        let mut leader_ms = 0;
        if let Some(name) = &chain.last_segment {
            let _permit = session.segment_permits.acquire().await;
            let Some(Segment { end, pages, .. }) = session.root.child(&chain.name).read_packed(name).await? else {
                return Ok(None);
            };
            position = end;
            leader_ms = pages.last().and_then(|page| follow_clock(page, 0).ok()?).unwrap_or(0);
        }
        position.next_ms = chain.end_ms;
        let mut writer = ChainWriter { leader_ms, ..ChainWriter::new(session, chain, position) };
        writer.open();
        Ok(Some(writer))
    }

    /// A chain without a base, for a shard that did not exist at `after_ms`. `None` if its first batch is gone.
    pub async fn from_creation(
        session: &'a Session,
        shard: &ShardName,
        after_ms: u64,
    ) -> Result<Option<ChainWriter<'a>>, CliError> {
        let start = Position { next_ms: after_ms, ..Position::default() };
        let _permit = session.segment_permits.acquire().await;
        let Read::Batches(page) = session.source.read_batches(shard, start).await? else { return Ok(None) };
        let mut writer = ChainWriter::starting_at(session, shard, Position { group: page.end.group, ..start });
        writer.commit().await?;
        Ok(Some(writer))
    }

    /// Copies a new base. Its segments are written meanwhile, because the nodes would not keep the log for that long.
    pub async fn with_base(session: &'a Session, shard: &ShardName) -> Result<ChainWriter<'a>, CliError> {
        let _permit = session.base_permits.acquire().await;
        let mut base = session.source.take_base(shard).await?;
        let writer = ChainWriter::copy(session, shard, &mut base).await;
        base.release().await;
        let mut writer = writer?;
        writer.commit().await?;
        Ok(writer)
    }

    async fn copy(session: &'a Session, shard: &ShardName, base: &mut Base<'_>) -> Result<ChainWriter<'a>, CliError> {
        let first = base.next_page().await?.ok_or_else(CliError::unexpected_response)?;
        let mut writer = ChainWriter::starting_at(session, shard, first.position);
        let directory = writer.directory.clone();
        let follow = async {
            session.next_round().await;
            writer.follow().await
        };
        let parts = tokio::select! {
            biased;
            parts = copy_parts(base, first.entries, &directory) => parts,
            Gap(reason) = follow => Err(directory.place.error(format!("its new base is outdated already: {reason}"))),
        };
        if parts.is_err() {
            // Pruning deletes what remains.
            _ = base.keep_during(delete_chain(&directory.place)).await;
        }
        writer.chain.manifest.base = parts?;
        Ok(writer)
    }

    async fn commit(&mut self) -> Result<(), CliError> {
        self.directory.write_json(CHAIN, &[], &self.chain.manifest).await?;
        self.open();
        Ok(())
    }

    fn open(&mut self) {
        self.is_usable = true;
        self.session.open_chains.borrow_mut().insert(self.chain.name.clone());
        self.session.update_chain(&self.chain);
    }

    /// Whether replaying the segments would take longer than reading a new base.
    pub fn has_outgrown_base(&self) -> bool {
        let base_bytes = self.chain.base_bytes().max(self.session.settings.base_bytes_min);
        self.chain.weight > base_bytes || self.chain.segments >= SEGMENTS_MAX
    }

    /// Writes a segment in each round.
    pub async fn follow(&mut self) -> Gap {
        loop {
            match self.step().await {
                Ok(true) => {}
                Ok(false) => self.session.next_round().await,
                Err(gap) => return gap,
            }
        }
    }

    /// Writes one segment, or logs why it cannot. Returns whether more batches are waiting.
    pub async fn step(&mut self) -> Result<bool, Gap> {
        if self.is_lost() {
            return Err(Gap("some of its files are missing or damaged".into()));
        }
        let result = self.write_segment().await;
        self.failures.record(self.session, result).unwrap_or(Ok(false))
    }

    fn is_lost(&self) -> bool {
        self.is_usable && !self.session.open_chains.borrow().contains(&self.chain.name)
    }

    async fn write_segment(&mut self) -> Result<Result<bool, Gap>, CliError> {
        let _permit = self.session.segment_permits.acquire().await;
        let mut segment = Segment { end: self.position, ..Segment::default() };
        let mut bytes = 0;
        let mut has_more = true;
        let mut leader_ms = self.leader_ms;
        let began = Instant::now();
        while has_more && bytes < SEGMENT_BYTES {
            let page = match self.session.source.read_batches(&self.chain.manifest.shard, segment.end).await {
                Ok(Read::Batches(page)) => page,
                // The batches before the failure are stored first. The next step meets it again.
                _ if bytes > 0 => break,
                Ok(Read::Gap(reason)) if reason == CLOCK_SET_BACK => return Ok(Ok(self.await_next_era())),
                Ok(Read::Gap(reason)) => return Ok(Err(Gap(reason))),
                Err(error) => return Err(error),
            };
            if !page.batches.is_empty() {
                match follow_clock(&page.batches, leader_ms).map_err(|reason| self.directory.place.error(reason))? {
                    Some(last_ms) => leader_ms = last_ms,
                    None if bytes > 0 => break,
                    None => return Ok(Ok(self.await_next_era())),
                }
            }
            has_more = page.has_more;
            bytes += page.batches.len();
            segment.end = page.end;
            segment.flushes.extend(page.flushes);
            if !page.batches.is_empty() {
                segment.pages.push(page.batches);
            }
        }

        let end = segment.end;
        if bytes > 0 {
            let numbers = [self.position.batch, end.batch, end.next_ms, segment.flushes.len() as u64];
            let content = msgpack::encode(&std::mem::take(&mut segment));
            let name = self.directory.write_encoded(SEGMENT, &numbers, content).await?;
            self.chain.add(&SegmentFile::parse(&name).expect("the name is that of a segment"));
        }
        // Only now may a head confirm the new position.
        self.position = end;
        self.leader_ms = leader_ms;
        if !has_more {
            self.set_back_at = SetBackAt::After(began);
        }
        self.chain.end_ms = end.next_ms;
        if self.is_usable && !self.is_lost() {
            self.session.update_chain(&self.chain);
        }
        Ok(Ok(has_more))
    }

    /// The next round ends this era, whose times would not fit the later batches. Returns that none is waiting.
    fn await_next_era(&self) -> bool {
        self.session.clock.report(self.set_back_at);
        false
    }

    /// Moves the chain's confirmation from the head to a file of its own.
    pub async fn close(mut self) {
        while !self.is_lost() {
            let written = self.session.root.write_end(&self.chain.confirmation()).await;
            if self.failures.record(self.session, written).is_some() {
                break;
            }
            self.session.next_round().await;
        }
        self.session.open_chains.borrow_mut().remove(&self.chain.name);
    }
}

/// Returns the names of the parts.
async fn copy_parts(base: &mut Base<'_>, first: Bytes, directory: &Directory) -> Result<Vec<String>, CliError> {
    let mut names = vec![];
    let mut pages = vec![first];
    loop {
        let page = base.next_page().await?;
        if page.is_none() || pages.iter().map(Bytes::len).sum::<usize>() >= PART_BYTES {
            let content = msgpack::encode(&std::mem::take(&mut pages));
            let numbers = [names.len() as u64];
            names.push(base.keep_during(directory.write_encoded(BASE, &numbers, content)).await?);
        }
        let Some(page) = page else { return Ok(names) };
        pages.push(page.entries);
    }
}
