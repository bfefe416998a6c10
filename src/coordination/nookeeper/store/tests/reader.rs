//! What a replication task reads after it should have ended.

use openraft::{RaftLogReader, Vote};

use super::*;

#[tokio::test]
async fn a_late_reader_gets_neither_a_gap_nor_the_entries_of_a_later_term() {
    let directory = tempfile::tempdir().unwrap();
    let (mut log, _) = open_path(&directory.path().join("file")).unwrap();
    log.save_vote(&Vote::new(1, RaftId::default())).await.unwrap();
    let mut reader = log.get_log_reader().await;
    log.save_vote(&Vote::new_committed(1, RaftId::default())).await.unwrap();
    log.blocking_append((0..6).map(|index| entry(1, index))).await.unwrap();

    log.purge(log_id(1, 2)).await.unwrap();
    assert_eq!(reader.limited_get_log_entries(2, 6).await.unwrap().len(), 0);
    assert_eq!(reader.limited_get_log_entries(3, 6).await.unwrap().len(), 3);

    log.save_vote(&Vote::new_committed(2, RaftId::default())).await.unwrap();
    log.truncate(log_id(1, 4)).await.unwrap();
    log.blocking_append((4..6).map(|index| entry(2, index))).await.unwrap();
    assert_eq!(reader.limited_get_log_entries(5, 6).await.unwrap().len(), 0);
    assert_eq!(log.get_log_reader().await.limited_get_log_entries(5, 6).await.unwrap().len(), 1);
}
