//! Keeps one shard covered by a chain.

use kv_cli_runtime::CliError;

use crate::chain_writer::{ChainWriter, Gap};
use crate::format::ShardName;
use crate::session::{FailureLog, Session};
use crate::time::format_ms;

/// For the old chain to reach the start of the new one.
const OVERLAP_ATTEMPTS: usize = 10;

struct Follower<'a> {
    session: &'a Session,
    shard: &'a ShardName,
    current: Option<ChainWriter<'a>>,
    failures: FailureLog,
}

/// Runs until the shard no longer exists.
pub async fn follow(session: &Session, shard: &ShardName) {
    let failures = FailureLog::new(format!("begin a new base of {shard}"));
    let mut follower = Follower { session, shard, current: None, failures };
    let mut has_looked = false;
    while session.shards.borrow().contains(shard) {
        let may_continue = if !has_looked {
            let found = follower.find_chain().await;
            let found = follower.failures.record(session, found);
            has_looked = found.is_some();
            follower.current = found.flatten();
            has_looked
        } else if follower.current.as_ref().is_none_or(ChainWriter::has_outgrown_base) {
            follower.replace_chain().await
        } else {
            follower.extend_chain().await
        };
        if !may_continue {
            session.next_round().await;
        }
    }
    if let Some(mut writer) = follower.current {
        // After a resharding, the former shard still has its last batches for a moment.
        while writer.step().await.is_ok_and(|has_more| has_more) {}
        session.log(format!(
            "warning: the archive of {shard} ends at {}, because the bucket was dropped or has other shards",
            format_ms(writer.chain.end_ms.saturating_sub(1))
        ));
        writer.close().await;
    }
}

impl<'a> Follower<'a> {
    /// A chain that needs no new base.
    async fn find_chain(&self) -> Result<Option<ChainWriter<'a>>, CliError> {
        let Follower { session, shard, .. } = *self;
        let newest = session.index.borrow().chains.iter().rfind(|chain| chain.manifest.shard == *shard).cloned();
        let created_after_ms = session.created_after_ms.borrow().get(&shard.bucket).copied();
        let is_encrypted = session.root.codec.encrypts();
        match (newest, created_after_ms) {
            // An earlier chain is from before the bucket was dropped.
            (_, Some(after_ms)) => ChainWriter::from_creation(session, shard, after_ms).await,
            (Some(chain), _) if !session.settings.is_full && chain.manifest.is_encrypted == is_encrypted => {
                ChainWriter::resume(session, chain).await
            }
            _ => Ok(None),
        }
    }

    /// This and the next function return whether there is more to do before the next round.
    async fn extend_chain(&mut self) -> bool {
        let Some(writer) = &mut self.current else { return true };
        match writer.step().await {
            Ok(has_more) => has_more,
            Err(gap) => {
                end_at_gap(self.session, &mut self.current, gap).await;
                true
            }
        }
    }

    async fn replace_chain(&mut self) -> bool {
        let Follower { session, shard, current, .. } = self;
        // The window keeps growing while a large base is copied.
        let follow_old = async {
            if let Some(old) = current {
                let gap = old.follow().await;
                end_at_gap(session, current, gap).await;
            }
            std::future::pending().await
        };
        let new = tokio::select! {
            biased;
            new = ChainWriter::with_base(session, shard) => new,
            never = follow_old => never,
        };
        let Some(new) = self.failures.record(self.session, new) else {
            self.extend_chain().await;
            return false;
        };
        // Without an overlap, the moments between the two chains would be outside the window.
        let start_ms = new.chain.period().start;
        let mut attempts = 0;
        while self.current.as_ref().is_some_and(|old| old.chain.end_ms < start_ms) && attempts < OVERLAP_ATTEMPTS {
            if !self.extend_chain().await && self.current.as_ref().is_some_and(|old| old.chain.end_ms < start_ms) {
                attempts += 1;
                self.session.next_round().await;
            }
        }
        if let Some(old) = self.current.replace(new) {
            old.close().await;
        }
        true
    }
}

async fn end_at_gap(session: &Session, current: &mut Option<ChainWriter<'_>>, Gap(reason): Gap) {
    let Some(writer) = current.take() else { return };
    session.log(format!(
        "warning: the archive of {} has a gap after {}, because {reason}; taking a new base",
        writer.chain.manifest.shard,
        format_ms(writer.chain.end_ms.saturating_sub(1))
    ));
    writer.close().await;
}
