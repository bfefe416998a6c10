//! How many entries a consumer group has read, and how many it has left. Deletions can make either unknown.

use kv_core::collection::stream::{Group, StreamHeader, StreamId};
use kv_core::collection::{Collection, PageResult};

pub struct Progress {
    header: StreamHeader,
    first_id: Option<StreamId>,
    len: u64,
}

impl Progress {
    pub fn of(stream: &Collection) -> PageResult<Progress> {
        Ok(Progress { header: stream.stream_header(), first_id: stream.entry_id(0)?, len: stream.len() as u64 })
    }

    /// Moves the group to the next entry of the stream, `id`.
    pub fn advance(&self, group: &mut Group, id: StreamId) {
        let counted = self.running_count(group).filter(|_| Some(group.last_id) >= self.first_id);
        group.entries_read = counted.map(|count| count.wrapping_add(1)).or_else(|| self.added_until(id));
        group.last_id = id;
    }

    pub fn lag(&self, group: &Group) -> Option<u64> {
        if self.first_id.is_none_or(|first| group.last_id.max(self.header.max_deleted_id) < first) {
            return Some(self.len);
        }
        let read = self.running_count(group).or_else(|| self.added_until(group.last_id))?;
        Some(self.header.entries_added.wrapping_sub(read))
    }

    /// The group's own count, unless an entry from its position on was deleted.
    fn running_count(&self, group: &Group) -> Option<u64> {
        let deleted = self.header.max_deleted_id;
        group.entries_read.filter(|_| deleted == StreamId::MIN || deleted < group.last_id)
    }

    /// How many entries were ever added up to `id`. That is known only at the ends of the stream.
    fn added_until(&self, id: StreamId) -> Option<u64> {
        let StreamHeader { last_id, max_deleted_id, entries_added, .. } = self.header;
        if id == last_id {
            return Some(entries_added);
        }
        (Some(id) == self.first_id && max_deleted_id < id).then(|| entries_added.saturating_sub(self.len) + 1)
    }
}
