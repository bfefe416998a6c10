//! Estimates the size of a partition.

use kv_client::ClientError;
use kv_core::ring::{Member, Ring};
use kv_wire::report::{Inspection, StatusReport};

use super::placement::shares;

/// Returns the mean size of a partition replica on the nodes that responded, ignoring nodes without partitions. Keys
/// are hashed evenly, so partitions have similar sizes.
pub fn partition_bytes(ring: &Ring, answers: &[(Member, Result<Inspection, ClientError>)]) -> Option<u64> {
    let shares = shares(ring);
    let owning = answers.iter().filter_map(|(member, answer)| match answer {
        Ok(Inspection::Status(StatusReport { disk_bytes, .. })) => {
            let (owned, _) = shares.get(&member.node).copied()?;
            Some((*disk_bytes, u64::from(owned)))
        }
        _ => None,
    });
    mean(owning)
}

fn mean(nodes: impl Iterator<Item = (u64, u64)>) -> Option<u64> {
    let (bytes, copies) =
        nodes.filter(|(_, owned)| *owned > 0).fold((0u64, 0), |(bytes, copies), (b, c)| (bytes + b, copies + c));
    bytes.checked_div(copies)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_without_partitions_are_ignored() {
        assert_eq!(mean([(6_400, 64), (1_600, 32), (9_999, 0)].into_iter()), Some(83));
        assert_eq!(mean([(9_999, 0)].into_iter()), None);
    }
}
