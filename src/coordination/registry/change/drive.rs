//! Performs the rebalance driver's conditional writes.

use kv_core::id::Partition;
use kv_core::ring::change::ChangeStep;
use kv_wire::boxed;

use super::super::access::{self, WriteOutcome};
use super::super::error::Error;
use super::super::paths;
use super::super::reading::{Versions, read_with_versions};
use super::commit::written;
use super::next::{Next, Settings, next};
use crate::api::Session;
use crate::tree::{Change, Path, Stat};

#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Driven {
    Nothing,
    /// One write was applied; more may be due.
    Wrote,
    /// The write conflicted or its outcome is unknown.
    ReadAgain,
}

/// Makes the one write that is due, conditional on the versions that it was computed from. Any live node may call this
/// at any time.
#[boxed]
pub async fn advance_once(session: &dyn Session, settings: &Settings, now_ms: u64) -> Result<Driven, Error> {
    session.sync().await?;
    let (view, versions) = read_with_versions(session).await?;
    // The ring is the only evidence of that loss, so it must not change first.
    let (view, versions) = match super::super::losses::publish_lost_quorums(session, &view, &versions, now_ms).await? {
        true => read_with_versions(session).await?,
        false => (view, versions),
    };
    let Some(next) = next(&view, settings, now_ms) else { return Ok(Driven::Nothing) };
    let written = access::write(session, changes(&next, &versions)?).await?;
    if written == WriteOutcome::ReadAgain {
        return Ok(Driven::ReadAgain);
    }
    log_step(&next);
    Ok(Driven::Wrote)
}

fn changes(next: &Next, versions: &Versions) -> Result<Vec<Change>, Error> {
    let ring_path = paths::path(paths::RING)?;
    let check = |path: Path, stat: &Stat| Change::Check { path, expected: Some(stat.version) };
    let mut changes = vec![];
    match next {
        Next::Down(stores) => {
            for (store, record) in stores {
                if let Some(stat) = versions.stores.get(store) {
                    changes.push(access::set(paths::store(*store)?, record, stat)?);
                }
            }
        }
        Next::Ring { ring, said, .. } => {
            changes.push(access::set(ring_path, ring, &versions.ring)?);
            if let Some(stat) = &versions.change {
                changes.push(check(paths::path(paths::CHANGE)?, stat));
            }
            for store in said {
                if let Some(stat) = versions.transfers.get(store) {
                    changes.push(check(paths::transfers(*store)?, stat));
                }
            }
        }
        Next::End { ring, change, stores, cluster } => {
            changes.push(access::set(ring_path, ring, &versions.ring)?);
            changes.push(written(change, versions)?);
            if let Some(cluster) = cluster {
                changes.push(access::set(paths::path(paths::CLUSTER)?, cluster, &versions.cluster)?);
            }
            for (store, record) in stores {
                if let Some(stat) = versions.stores.get(store) {
                    changes.push(access::set(paths::store(*store)?, record, stat)?);
                }
            }
        }
        Next::Begin { change, stores } => {
            changes.push(written(change, versions)?);
            changes.push(check(ring_path, &versions.ring));
            for store in stores {
                if let Some(stat) = versions.stores.get(store) {
                    changes.push(check(paths::store(*store)?, stat));
                }
            }
        }
        Next::Tidy(transfers) => {
            for (store, kept) in transfers {
                let Some(stat) = versions.transfers.get(store) else { continue };
                let path = paths::transfers(*store)?;
                changes.push(match kept {
                    Some(kept) => access::set(path, kept, stat)?,
                    None => Change::Delete { path, expected: Some(stat.version) },
                });
            }
        }
    }
    Ok(changes)
}

fn log_step(next: &Next) {
    match next {
        Next::Down(stores) => {
            for (store, record) in stores {
                let news = match record.down_since_ms {
                    _ if record.state.is_lost() => "is declared lost",
                    Some(_) => "has no session",
                    None => "is back up",
                };
                log::info!("node {} with store {store} {news}", record.node);
            }
        }
        Next::Ring { ring, steps, .. } => log::info!("ring {}: {}", ring.epoch, summary(steps)),
        Next::End { ring, change, .. } => log::info!("rebalance {} finished at epoch {}", change.number, ring.epoch),
        Next::Begin { change, .. } => {
            let actions: Vec<String> = change.actions.iter().map(ToString::to_string).collect();
            log::warn!("rebalance {} started automatically: {}", change.number, actions.join(", "));
        }
        Next::Tidy(_) => {}
    }
}

/// Counts the partitions per kind of step.
fn summary(steps: &[(Partition, ChangeStep)]) -> String {
    let count = |is: fn(&ChangeStep) -> bool, what: &str| {
        let count = steps.iter().filter(|(_, step)| is(step)).count();
        (count > 0).then(|| format!("{count} {what}"))
    };
    let counts = [
        count(|step| *step == ChangeStep::Pending, "pending"),
        count(|step| *step == ChangeStep::Switched, "switched"),
        count(|step| *step == ChangeStep::Retired, "stable"),
        count(|step| *step == ChangeStep::TurnedBack, "rolled back"),
        count(|step| matches!(step, ChangeStep::Drained(_)), "drained"),
    ];
    let parts: Vec<String> = counts.into_iter().flatten().collect();
    if parts.is_empty() { "members or shards updated".into() } else { format!("partitions {}", parts.join(", ")) }
}
