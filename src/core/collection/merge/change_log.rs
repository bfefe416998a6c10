//! Remembers which elements a replica's recent writes changed, so that another replica can catch up with one
//! [delta](super::delta) instead of the whole collection.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::delta::ElementKeys;
use crate::key::Key;
use crate::version::{Clock, Context, Dot, Object};

/// Roughly the memory of a step besides its keys and context entries.
const STEP_BYTES: usize = 256;

/// Bounded in bytes; forgets the oldest steps first.
pub struct ChangeLog {
    histories: BTreeMap<Key, History>,
    /// The key of each step, oldest first.
    order: VecDeque<Key>,
    bytes: usize,
    bytes_max: usize,
}

struct History {
    /// The context before each step, and what the step changed.
    steps: VecDeque<(Context, ElementKeys)>,
    /// The number of steps that precede a change which was not recorded. They are useless.
    outdated: usize,
    /// The version after the last step.
    latest: Clock,
}

fn bytes_of(key: &Key, (before, changed): &(Context, ElementKeys)) -> usize {
    STEP_BYTES + key.name.len() + before.entries() * size_of::<Dot>() + changed.bytes()
}

impl ChangeLog {
    pub fn new(bytes_max: usize) -> ChangeLog {
        ChangeLog { histories: BTreeMap::new(), order: VecDeque::new(), bytes: 0, bytes_max }
    }

    /// The step may still fail. The log notices that, and any other change of the key, by the versions.
    pub fn record(&mut self, key: &Key, before: &Object, after: Clock, changed: ElementKeys) {
        // A slice would keep a whole network buffer alive.
        let copy = || Key::new(Bytes::copy_from_slice(&key.bucket), Bytes::copy_from_slice(&key.name));
        let key = self.histories.get_key_value(key).map_or_else(copy, |(known, _)| known.clone());
        let new = || History { steps: VecDeque::with_capacity(1), outdated: 0, latest: after };
        let (history, step) =
            (self.histories.entry(key.clone()).or_insert_with(new), (before.context.clone(), changed));
        if std::mem::replace(&mut history.latest, after) != before.clock() {
            history.outdated = history.steps.len();
        }
        self.bytes += bytes_of(&key, &step);
        history.steps.push_back(step);
        self.order.push_back(key);
        while let Some(key) = self.order.pop_front_if(|_| self.bytes > self.bytes_max)
            && let Some(history) = self.histories.get_mut(&key)
        {
            self.bytes -= history.steps.pop_front().map_or(0, |step| bytes_of(&key, &step));
            history.outdated = history.outdated.saturating_sub(1);
            match history.steps.len() {
                0 => _ = self.histories.remove(&key),
                len if len < history.steps.capacity() / 4 => history.steps.shrink_to_fit(),
                _ => {}
            }
        }
    }

    /// The latest version whose context satisfies `is_base`, and the elements that have changed from it to `current`.
    pub fn since(
        &self,
        key: &Key,
        current: &Object,
        is_base: impl Fn(&Context) -> bool,
    ) -> Option<(Context, Vec<ElementKeys>)> {
        if is_base(&current.context) {
            return Some((current.context.clone(), vec![]));
        }
        let History { steps, outdated, .. } = self.histories.get(key).filter(|h| h.latest == current.clock())?;
        let first = outdated + steps.range(outdated..).rposition(|(before, _)| is_base(before))?;
        Some((steps[first].0.clone(), steps.range(first..).map(|(_, changed)| changed.clone()).collect()))
    }
}
