//! Reads the files of one chain into a [`Replay`].

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use kv_cli_runtime::{CliError, CliFuture, Progress};
use kv_storage::Engine;
use kv_transactions::history::replay::{Replay, ReplayError};
pub use kv_transactions::history::replay::{ReplayedShard, Target};

use crate::format::{Directory, FileName, Segment};
use crate::index::{BadFiles, Chain, ChainListing, Index, SegmentFile};
use crate::time::format_ms;

/// Each takes some MiB of memory.
const CONCURRENT_PARTS: usize = 3;
const CONCURRENT_SEGMENTS: usize = 12;

/// The name of a file or of a chain, for [`BadFiles`].
pub struct Damaged(pub String);

pub struct ChainReplay<'a> {
    pub root: &'a Directory,
    pub index: &'a Index,
    pub bad: &'a BadFiles,
    pub chain: &'a Chain,
    pub target: Target,
}

impl<'a> ChainReplay<'a> {
    /// Each replay in an engine needs another `number`.
    pub fn run(
        self,
        engine: Arc<dyn Engine>,
        number: u64,
        progress: &'a mut Progress,
    ) -> CliFuture<'a, Result<ReplayedShard, Damaged>> {
        Box::pin(async move {
            let directory = &self.root.child(&self.chain.name);
            let Some(segments) = self.segments().await? else { return Ok(Err(Damaged(self.chain.name.clone()))) };
            let mut replay = Replay::new(engine, number, self.target);

            let read =
                async |name: &'a String| Ok::<_, CliError>((name, directory.read_packed::<Vec<Bytes>>(name).await?));
            let mut parts = stream::iter(&self.chain.manifest.base).map(read).buffered(CONCURRENT_PARTS);
            while let Some((name, pages)) = parts.try_next().await? {
                let Some(pages) = pages else { return Ok(Err(Damaged(name.clone()))) };
                if let Err(error) = pages.iter().try_for_each(|page| replay.add_base(page)) {
                    return self.failure(error);
                }
                progress.advance_by(FileName::parse(name).map_or(0, |file| file.bytes), 0);
            }

            let read = async |SegmentFile { name, .. }| {
                let segment = directory.read_packed::<Segment>(&name).await?;
                Ok::<_, CliError>((name, segment))
            };
            let mut segments = stream::iter(segments).map(read).buffered(CONCURRENT_SEGMENTS);
            'segments: while let Some((name, segment)) = segments.try_next().await? {
                let Some(segment) = segment else { return Ok(Err(Damaged(name))) };
                for page in &segment.pages {
                    match replay.add_batches(page) {
                        Ok(false) => {}
                        Ok(true) => break 'segments,
                        Err(error) => return self.failure(error),
                    }
                }
                progress.advance_by(FileName::parse(&name).map_or(0, |file| file.bytes), 0);
            }
            replay.finish().map_or_else(|error| self.failure(error), |shard| Ok(Ok(shard)))
        })
    }

    /// Those up to the target. `None` if the chain no longer reaches it.
    async fn segments(&self) -> Result<Option<Vec<SegmentFile>>, CliError> {
        let ChainListing { chain, mut segments, .. } =
            ChainListing::read(self.root, &self.chain.name, &self.index.heads, self.bad).await?;
        let has_target = |batch: u64, end_ms: u64| match self.target {
            Target::Time(time_ms) => end_ms > time_ms,
            Target::BeforeFlush(flush) => batch >= flush.batch,
        };
        if let Some(last) = segments.iter().position(|segment| has_target(segment.last, segment.end_ms)) {
            segments.truncate(last + 1);
        }
        Ok(chain.is_some_and(|chain| has_target(chain.batch, chain.end_ms)).then_some(segments))
    }

    fn failure<T>(&self, error: ReplayError) -> Result<Result<T, Damaged>, CliError> {
        match error {
            ReplayError::Inconsistent(_) => Ok(Err(Damaged(self.chain.name.clone()))),
            ReplayError::RepeatedTime { own_ms, logged_ms } => Err(self.root.place.error(format!(
                "the clock may have shown that time twice: a write to {} ran at {}, but follows it in the log. Pass \
                 --at {} for the state before that write, or --at {} for the state after it",
                self.chain.manifest.shard,
                format_ms(own_ms),
                format_ms(own_ms.saturating_sub(1)),
                format_ms(logged_ms)
            ))),
            ReplayError::Scratch(reason) => Err(CliError::Usage(format!(
                "cannot replay the archive in a temporary directory: {reason}; set TMPDIR to another one"
            ))),
        }
    }
}
