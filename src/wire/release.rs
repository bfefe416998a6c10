//! Which release a protocol version belongs to, and which releases may share a cluster with this one.
//!
//! A rolling upgrade starts from the previous release only. Clients of every release are served.

use crate::handshake::PEER_VERSION_MIN;

/// The version that the programs of the releases before 0.1.3 report.
const REPORTED: &str = "0.1.0";

/// An earlier release.
struct Release {
    number: &'static str,
    commit: &'static str,
}

impl Release {
    /// The first release that has this protocol version.
    fn of(protocol: u16) -> Option<Release> {
        let (number, commit) = match protocol {
            ..=1 => ("0.1.0", "0f377e1"),
            2..=3 => ("0.1.1", "3d486cb"),
            4 => ("0.1.2", "88a9931"),
            5 => ("0.1.3", "3c1a86e"),
            6 => ("0.1.4", "21b2148"),
            7 => ("0.1.5", "e8fb0f8"),
            8 => ("0.1.6", "d906957"),
            9 => ("0.1.7", "984444c"),
            _ => return None,
        };
        Some(Release { number, commit })
    }
}

/// Corrects the version that a node reported on a connection with this `protocol` version.
pub fn correct_version(version: &mut String, protocol: u16) {
    if let Some(release) = Release::of(protocol).filter(|_| version == REPORTED) {
        *version = release.number.into();
    }
}

/// The other node runs a release before the previous one.
///
/// Both nodes log this text. It has no parentheses, because release 0.1.1 cuts a refusal off at the first one.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error(
    "a node of release {number}, commit {commit}, cannot share a cluster with release {}: upgrade every older node \
     to release 0.1.7, commit 984444c, first",
    env!("CARGO_PKG_VERSION")
)]
pub struct PeerTooOld {
    number: &'static str,
    commit: &'static str,
}

/// Checks the protocol version that a handshake between two nodes has agreed on.
pub fn check_peer(protocol: u16) -> Result<(), PeerTooOld> {
    match Release::of(protocol) {
        Some(Release { number, commit }) if protocol < PEER_VERSION_MIN => Err(PeerTooOld { number, commit }),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_nodes_since_the_previous_release_are_accepted() {
        let refused = [1, 3, 4, 5, 6, 7, 8, 9, 10].map(|protocol| check_peer(protocol).err().map(|error| error.commit));
        let commits = ["0f377e1", "3d486cb", "88a9931", "3c1a86e", "21b2148", "e8fb0f8", "d906957"];
        assert_eq!(refused[..7], commits.map(Some));
        assert_eq!(refused[7..], [None, None]);
    }

    #[test]
    fn the_protocol_version_identifies_a_release_that_reports_no_number_of_its_own() {
        for (reported, protocol, expected) in
            [("0.1.0", 1, "0.1.0"), ("0.1.0", 3, "0.1.1"), ("0.1.0", 4, "0.1.2"), ("0.1.3", 4, "0.1.3")]
        {
            let mut version = reported.to_owned();
            correct_version(&mut version, protocol);
            assert_eq!(version, expected);
        }
    }
}
