//! Restores the znodes of applications.

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use kv_admin::Tree;
use kv_admin::tree::{BATCH, child};
use kv_cli_runtime::{CliError, Interrupt, note};
use kv_client::ClientError;
use kv_wire::tree::{TreeAnswer, TreeFailure, TreeRequest};

use super::{Policy, Report};
use crate::metadata::{Znode, sequence_number};

/// The name prefix of the znodes that use up sequence numbers.
const PLACEHOLDER: &str = "kv-restore-";
/// The most sequence numbers to use up under one parent. Each takes two writes.
const SKIPPED_MAX: u64 = 100_000;

/// Splits znodes in breadth-first order into batches, none of which has both a parent and its child.
pub fn batches(znodes: &[Znode]) -> impl Iterator<Item = &[Znode]> {
    let depth = |znode: &Znode| znode.path.trim_end_matches('/').matches('/').count();
    znodes.chunk_by(move |one, next| depth(one) == depth(next)).flat_map(|level| level.chunks(BATCH))
}

pub async fn restore(tree: Tree<'_>, batch: &[Znode], policy: Policy, report: &mut Report) -> Result<(), CliError> {
    let outcomes = try_join_all(batch.iter().map(|znode| restore_one(tree, znode, policy))).await?;
    for (znode, outcome) in batch.iter().zip(outcomes) {
        match outcome {
            Outcome::Identical => {}
            Outcome::Restored => report.restored.znodes.push(znode.path.clone()),
            Outcome::Kept => report.kept.znodes.push(znode.path.clone()),
        }
    }
    Ok(())
}

enum Outcome {
    Identical,
    Restored,
    Kept,
}

async fn restore_one(tree: Tree<'_>, znode: &Znode, policy: Policy) -> Result<Outcome, CliError> {
    let version = match (tree.get(&znode.path).await?, policy) {
        (Some(current), _) if current.data == znode.data => return Ok(Outcome::Identical),
        (None, Policy::Fill | Policy::Overwrite) => None,
        // The root always exists, and counts as missing until it is first set.
        (Some(current), Policy::Fill) if current.path == "/" && current.stat.version == 0 => Some(0),
        (Some(current), Policy::Overwrite) if current.stat.owner.is_none() => Some(current.stat.version),
        _ => return Ok(Outcome::Kept),
    };
    Ok(tree.put(&znode.path, znode.data.clone(), version).await?.map_or(Outcome::Kept, |_| Outcome::Restored))
}

/// Makes new sequential children of `parent` sort after the restored ones. ZooKeeper's API cannot set the counter, so
/// this creates and deletes placeholders.
pub async fn advance_sequence(tree: Tree<'_>, parent: &Znode, interrupt: &mut Interrupt) -> Result<(), CliError> {
    let Some(wanted) = parent.next_sequence else { return Ok(()) };
    // A restore that was killed may have left some.
    for name in tree.children(&parent.path).await?.0 {
        if name.strip_prefix(PLACEHOLDER).and_then(sequence_number).is_some() {
            delete(tree, child(&parent.path, &name)).await?;
        }
    }
    let mut batch = 1;
    while batch > 0 {
        interrupt.check().await?;
        // Unlike `try_join_all`, this lets every placeholder be deleted after an error.
        let used = join_all((0..batch).map(|_| use_number(tree, &parent.path))).await;
        let Some(last) = used.into_iter().collect::<Result<Vec<_>, _>>()?.into_iter().flatten().max() else { break };
        let left = wanted.saturating_sub(last + 1);
        if left > SKIPPED_MAX {
            note(format_args!(
                "warning: new sequential znodes under {} will sort before the restored ones, whose numbers reach {}",
                parent.path,
                wanted - 1
            ));
            break;
        }
        batch = left.min(BATCH as u64);
    }
    Ok(())
}

/// Returns the number, or `None` if the parent does not exist.
async fn use_number(tree: Tree<'_>, parent: &str) -> Result<Option<u64>, CliError> {
    let path = child(parent, PLACEHOLDER);
    match tree.client.tree(TreeRequest::Create { path, data: Bytes::new(), sequential: true, held: false }).await {
        Ok(TreeAnswer::Written { path, .. }) => {
            let number = sequence_number(&path);
            delete(tree, path).await.map(|()| number)
        }
        Ok(_) => Err(CliError::unexpected_response()),
        Err(ClientError::Tree(TreeFailure::NoNode { .. })) => Ok(None),
        Err(error) => Err(error.into()),
    }
}

async fn delete(tree: Tree<'_>, path: String) -> Result<(), CliError> {
    match tree.client.tree(TreeRequest::Delete { path, expected: None }).await {
        Ok(_) | Err(ClientError::Tree(TreeFailure::NoNode { .. })) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
