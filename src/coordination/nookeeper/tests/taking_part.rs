//! Raft membership changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use openraft::raft::VoteRequest;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::{CommittedLeaderId, Entry, EntryPayload, LogId, Membership, Vote};

use super::support::{Cluster, id, timing, until};
use crate::api::Service;
use crate::conformance::path;
use crate::nookeeper::link::message::Answer;
use crate::nookeeper::types::{Endpoint, Types};
use crate::nookeeper::{FoundError, Timing, sole_voter, store};
use crate::state::State;
use crate::tree::CreateMode;

const LONG: Duration = Duration::from_secs(60);

#[tokio::test]
async fn a_learner_gets_the_tree_by_snapshot() {
    let mut cluster = Cluster::three(Timing { snapshot_every: 20, ..timing() }).await;
    let session = cluster.node(1).open(LONG).await.unwrap();
    // Larger than one snapshot chunk.
    let data = Bytes::from(vec![7; 20_000]);
    for number in 0..60 {
        session.create(&path(&format!("/n{number}")), data.clone(), CreateMode::Persistent).await.unwrap();
    }
    let leader = cluster.leader().await;
    until("a snapshot", || cluster.node(leader).status().snapshot_index >= Some(50)).await;
    cluster.start(4).await;
    assert!(!cluster.node(4).is_founded());
    cluster.desired(&[1, 2, 3, 4], &[1, 2, 3]);
    let all = |store| cluster.node(store).with_state(State::clone);
    until("the tree", || cluster.node(4).is_founded() && all(4) == all(leader)).await;
    let status = cluster.node(4).status();
    assert!(status.snapshot_index >= Some(50) && status.learners.contains_key(&id(4)), "{status:?}");
    assert_eq!(Vec::from_iter(status.voters.into_keys()), [id(1), id(2), id(3)]);
    // A learner serves clients like any replica.
    let there = cluster.node(4).open(LONG).await.unwrap();
    there.create(&path("/from-the-learner"), Bytes::new(), CreateMode::Ephemeral).await.unwrap();
    assert!(cluster.data(4, "/from-the-learner").is_some());
}

#[tokio::test]
async fn a_lost_voter_is_replaced() {
    let mut cluster = Cluster::three(timing()).await;
    let session = cluster.node(1).open(LONG).await.unwrap();
    session.create(&path("/a"), Bytes::new(), CreateMode::Persistent).await.unwrap();
    cluster.kill(3).await;
    cluster.start(4).await;
    cluster.desired(&[1, 2, 4], &[1, 2, 4]);
    let is_done = || {
        let status = cluster.node(4).status();
        let voters = Vec::from_iter(status.voters.into_keys());
        voters == [id(1), id(2), id(4)] && status.learners.is_empty()
    };
    until("the new voter", is_done).await;
    // The new voter's vote is needed: one old voter alone is no majority.
    cluster.kill(2).await;
    session.create(&path("/b"), Bytes::new(), CreateMode::Persistent).await.unwrap();
    until("the new voter to follow", || cluster.data(4, "/b").is_some()).await;
}

/// An entry of term 1 for replicas 1 and 2, whose addresses must come from the roster.
fn membership_entry(index: u64, voters: &[&[u128]]) -> Entry<Types> {
    let voters = voters.iter().map(|set| BTreeSet::from_iter(set.iter().copied().map(id))).collect();
    let nodes = BTreeMap::from([1, 2].map(|number| (id(number), Endpoint::default())));
    let log_id = LogId::new(CommittedLeaderId::new(1, id(1)), index);
    Entry { log_id, payload: EntryPayload::Membership(Membership::new(voters, nodes)) }
}

fn demotion_of_the_leader() -> [Entry<Types>; 3] {
    [membership_entry(0, &[&[1, 2]]), membership_entry(1, &[&[1, 2], &[2]]), membership_entry(2, &[&[2]])]
}

async fn store_log(cluster: &Cluster, number: u128, entries: &[Entry<Types>]) {
    let (mut log, _machine) = store::open(cluster.database(number)).unwrap();
    log.save_vote(&Vote::new_committed(1, id(1))).await.unwrap();
    log.blocking_append(entries.to_vec()).await.unwrap();
}

#[tokio::test]
async fn the_last_voter_is_elected_after_the_leader_crashed_while_it_demoted_itself() {
    let mut cluster = Cluster::empty(timing());
    let entries = demotion_of_the_leader();
    // Only the former leader has the entry that ends joint consensus.
    store_log(&cluster, 1, &entries).await;
    store_log(&cluster, 2, &entries[..2]).await;
    cluster.start(1).await;
    cluster.start(2).await;
    cluster.desired(&[1, 2], &[2]);
    until("the election", || cluster.nodes().all(|node| node.status().leader == Some(id(2)))).await;
    let session = cluster.node(2).open(LONG).await.unwrap();
    session.create(&path("/a"), Bytes::new(), CreateMode::Persistent).await.unwrap();
    until("the former leader to follow", || cluster.data(1, "/a").is_some()).await;
    until("one voter", || cluster.nodes().all(|node| node.voters().into_keys().eq([id(2)]))).await;
}

#[tokio::test]
async fn the_last_voter_needs_the_committed_entries_of_the_former_leader() {
    let mut cluster = Cluster::empty(timing());
    let entries = demotion_of_the_leader();
    store_log(&cluster, 1, &entries).await;
    cluster.start(1).await;
    for (last, is_granted) in [(0, false), (1, true)] {
        let request = VoteRequest::new(Vote::new(10, id(2)), Some(entries[last].log_id));
        let answer = sole_voter::answer(&cluster.node(1).0.raft, id(2), &request).await;
        let Some(Answer::Vote(response)) = answer else { panic!("{answer:?}") };
        assert_eq!(response.vote_granted, is_granted);
        assert_eq!(response.last_log_id, Some(entries[1].log_id));
    }
}

#[tokio::test]
async fn raft_is_initialized_once() {
    let mut cluster = Cluster::three(timing()).await;
    let voters: BTreeMap<_, _> = [1, 2, 3].map(|store| (id(store), cluster.endpoint(store))).into();
    cluster.node(2).found(voters.clone()).await.unwrap();
    cluster.start(4).await;
    let others = BTreeMap::from([(id(1), cluster.endpoint(1)), (id(4), cluster.endpoint(4))]);
    let again = cluster.node(1).found(others).await.unwrap_err();
    assert!(matches!(&again, FoundError::Founded { voters: present } if *present == voters), "{again}");
    let without_itself = cluster.node(4).found(voters).await.unwrap_err();
    assert!(matches!(without_itself, FoundError::NotAFounder { own } if own == id(4)), "{without_itself}");
    assert!(!cluster.node(4).is_founded());
}
