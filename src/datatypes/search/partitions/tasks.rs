//! The background steps that keep partitions near their size, and vectors in the partition with the nearest centroid.
//!
//! 1. A partition that exceeds its limit is *split*: it gets two children with new centroids, and is retired. One that
//!    has shrunk is retired without children.
//! 2. A retired partition is *drained*: its members move to the nearest centroids. It is then deleted.
//! 3. Each child *attracts* the members of its neighbours that are nearer to it than to their own centroid.
//!
//! Only the leader runs the steps, and the log has their results, so they need not be deterministic.

use kv_core::collection::{PageError, PageResult};
use kv_core::{allowance, mutant};

use super::code::Probe;
use super::directory::{Partition, rank, read_codes, read_members};
use super::editor::nearest;
use super::kernels::squared_distance;
use super::{Drain, Editor, State, split};
use crate::entries::{Entries, last_u64};
use crate::schema::FieldType;
use crate::update::{Changes, Target};
use crate::vector_cache::FieldId;

/// The vectors that a split computes its centroids from.
const SAMPLE_MAX: usize = 512;
/// The vectors that any other step reads.
const VECTORS_PER_STEP: usize = 256;
/// The partitions that a drain moves most members to, and that a new partition can attract them from.
const NEIGHBOURS: usize = 32;
/// A move changes three entries, so it must reduce the member's squared distance to this fraction.
const ATTRACTION_RATIO_MAX: f32 = 0.98;

/// Runs one step of a task from [`Changes::tasks`]. The task has ended unless the result lists it again.
pub fn run_task(entries: &mut dyn Entries, target: Target, task: &[u8]) -> PageResult<Changes> {
    let Target { index, schema, vectors: cache } = target;
    let position = usize::from(*task.first().ok_or(PageError::Corrupt)?);
    let Some(FieldType::Vector(kind)) = schema.fields.get(position).map(|field| &field.kind) else {
        return Err(PageError::Corrupt);
    };
    let mut editor = Editor::new(entries, cache, FieldId { index, position }, kind)?;
    // A child can be split and deleted before its parent schedules it.
    if let Ok(partition) = editor.directory.find(last_u64(task)).cloned() {
        editor.step(&partition)?;
    }
    let mut changes = Changes::default();
    editor.finish(&mut changes);
    changes.count_bytes(entries)?;
    Ok(changes)
}

impl Editor<'_> {
    fn step(&mut self, partition: &Partition) -> PageResult<()> {
        let head = self.head(partition.id)?.clone();
        match head.state {
            State::Retired(drain) => self.drain(partition, drain),
            _ if head.count > head.limit => self.split(partition),
            State::New => self.attract(partition),
            State::Shrunk if self.is_too_small(partition.id)? => self.retire(partition.id, Drain::default()),
            State::Shrunk | State::Settled => {
                self.head(partition.id)?.state = State::Settled;
                Ok(())
            }
        }
    }

    fn split(&mut self, partition: &Partition) -> PageResult<()> {
        // A partition can be of any size after writes have outrun the tasks. Its children are then split in turn.
        let members = read_members(self.entries, self.field.position, partition.id, 0, 2 * self.kind.partition_size)?;
        let count = members.len().min(SAMPLE_MAX);
        let mut sample = Vec::with_capacity(count);
        for position in 0..count {
            let (id, _) = members[position * members.len() / count];
            sample.push(self.read_vector(id)?.rotated);
        }
        if sample.is_empty() {
            return Err(PageError::Missing);
        }
        let Some(centroids) = split::two_centroids(&sample)? else {
            // The doubling keeps the cost of the attempts proportional to the writes.
            let head = self.head(partition.id)?;
            head.limit = 2 * head.count;
            self.scheduled.push(partition.id);
            return Ok(());
        };
        let outlier_distance = split::outlier_distance(&sample, &centroids);
        let children = centroids.map(|centroid| self.create(&centroid, State::New).id);
        self.retire(partition.id, Drain { moved: 0, children: children.into(), outlier_distance })
    }

    fn neighbours(&self, partition: &Partition) -> PageResult<Vec<Partition>> {
        let others = self.directory.active().filter(|other| other.id != partition.id);
        Ok(rank(others, &partition.centroid, squared_distance)?.into_iter().take(NEIGHBOURS).cloned().collect())
    }

    fn drain(&mut self, partition: &Partition, mut drain: Drain) -> PageResult<()> {
        let mut targets = self.neighbours(partition)?;
        // Without its children among the targets, a split could give all members to one neighbour.
        for child in self.directory.active().filter(|other| drain.children.contains(&other.id)) {
            if targets.iter().all(|target| target.id != child.id) {
                targets.push(child.clone());
            }
        }
        let limit = VECTORS_PER_STEP.min(self.kind.partition_size / 2);
        let members = read_members(self.entries, self.field.position, partition.id, drain.moved, limit)?;
        let is_last_step = members.len() < limit;
        for (id, code) in members {
            let vector = self.read_vector(id)?;
            let target = match nearest(targets.iter(), &vector.rotated)? {
                Some(near) if squared_distance(&vector.rotated, &near.centroid) <= drain.outlier_distance => {
                    near.clone()
                }
                // The first vectors of a new cluster arrive before any centroid is near them. This reunites them with
                // the later ones.
                _ => self.nearest_of_all(&vector)?,
            };
            self.take_member(&vector, partition.id, code)?;
            if !(is_last_step && mutant!(DropMovedVector)) {
                self.add_member(&vector, &target)?;
            }
            drain.moved = id;
        }
        let head = self.head(partition.id)?;
        if head.count == 0 {
            self.delete(partition);
            self.scheduled.extend(drain.children);
        } else if is_last_step {
            return Err(PageError::Missing);
        } else {
            head.state = State::Retired(drain);
            self.scheduled.push(partition.id);
        }
        Ok(())
    }

    fn attract(&mut self, partition: &Partition) -> PageResult<()> {
        let neighbours = self.neighbours(partition)?;
        let candidates = self.attracted(partition, &neighbours)?;
        let mut moved = 0;
        for &(neighbour, id) in &candidates {
            let vector = self.read_vector(id)?;
            let distance = |to: &Partition| squared_distance(&vector.rotated, &to.centroid);
            if distance(partition) < distance(neighbour) {
                let code = self.stored_code(neighbour.id, id)?;
                self.take_member(&vector, neighbour.id, code)?;
                self.add_member(&vector, partition)?;
                self.retire_if_empty(neighbour.id)?;
                moved += 1;
            }
        }
        if candidates.len() == VECTORS_PER_STEP && 2 * moved >= VECTORS_PER_STEP {
            self.scheduled.push(partition.id);
            return Ok(());
        }
        self.head(partition.id)?.state = State::Settled;
        self.retire_if_empty(partition.id)
    }

    /// The members of the neighbours whose codes suggest that they are nearer to the partition, by the most first.
    fn attracted<'p>(
        &mut self,
        partition: &Partition,
        neighbours: &'p [Partition],
    ) -> PageResult<Vec<(&'p Partition, u64)>> {
        let mut found = vec![];
        for neighbour in neighbours {
            let head = self.head(neighbour.id)?.clone();
            // This bounds the step. Such a partition is about to be split, or has mostly equal vectors.
            if head.count > 2 * self.kind.partition_size as u64 {
                continue;
            }
            let codes = read_codes(self.entries, self.cache, self.field, neighbour, &head)?;
            let probe = Probe::euclidean(&partition.centroid, &neighbour.centroid);
            allowance::spend(probe.cost(&codes))?;
            probe.scan(&codes, 0.0, |member, distance| {
                if distance < ATTRACTION_RATIO_MAX * member.squared {
                    found.push((distance / member.squared, neighbour, member.id));
                }
            });
        }
        allowance::spend(2 * found.len())?;
        found.sort_by(|(left, ..), (right, ..)| left.total_cmp(right));
        Ok(found.into_iter().take(VECTORS_PER_STEP).map(|(_, neighbour, id)| (neighbour, id)).collect())
    }

    /// Only deletes dissolve a partition that has members. Otherwise splits and merges could undo each other forever.
    fn retire_if_empty(&mut self, partition: u64) -> PageResult<()> {
        let head = self.head(partition)?;
        if head.count == 0 && head.state == State::Settled { self.retire(partition, Drain::default()) } else { Ok(()) }
    }
}
