//! Updates the matches of a path.

use crate::path::{Segment, Selector, locate};
use crate::{Arithmetic, Budget, DEPTH_MAX, Error, Number, Path, Result, Value};

/// Bounds the memory of a value that is copied to many matches.
const COPY_STEPS_PER_BYTE: usize = 4;

/// One result for each match, which is `None` if the match has another type.
type Results<T> = Result<Vec<Option<T>>>;

pub struct Editor<'a> {
    pub root: Value<'a>,
    pub budget: Budget,
    pub is_changed: bool,
    bytes_max: usize,
    added_bytes: usize,
}

impl<'a> Editor<'a> {
    /// The updates fail once they have added `bytes_max`, before they use much more memory.
    pub fn new(root: Value<'a>, bytes_max: usize) -> Editor<'a> {
        Editor { root, budget: Budget::default(), is_changed: false, bytes_max, added_bytes: 0 }
    }

    /// `must_exist` is `XX` or `NX`. Returns whether it has set anything.
    pub fn set(&mut self, path: &Path, new: &Value<'a>, must_exist: Option<bool>) -> Result<bool> {
        let matches = self.outermost(path)?;
        if must_exist == Some(matches.is_empty()) {
            return Ok(false);
        }
        if matches.is_empty() {
            return self.add_member(path, new);
        }
        self.apply(&matches, new.weight(), |value| Ok(Some(std::mem::replace(value, new.clone()))))?;
        Ok(true)
    }

    /// Returns whether the path has a match or could be created.
    pub fn merge(&mut self, path: &Path, patch: &Value<'a>) -> Result<bool> {
        let merged = self.update(path, patch.weight(), |value| {
            value.merge(patch);
            Ok(Some(()))
        })?;
        if merged.is_empty() { self.add_member(path, patch) } else { Ok(true) }
    }

    fn add_member(&mut self, path: &Path, new: &Value<'a>) -> Result<bool> {
        let singular = path.segments.split_last().filter(|_| path.segments.iter().all(Segment::is_singular));
        let (last, parent) = singular.ok_or(Error::Invalid("wrong static path"))?;
        let [Selector::Name(name)] = &last.selectors[..] else {
            return Err(Error::Invalid("array index out of range"));
        };
        let parents = locate(parent, &self.root, &mut self.budget)?;
        let added = self.apply(&parents, new.weight(), |value| {
            let Value::Object(members) = value else { return Ok(None) };
            Ok(Some(members.insert(name.to_string().into(), new.clone())))
        })?;
        Ok(added.iter().any(Option::is_some))
    }

    /// The path must not be the root. Returns the number of removed values.
    pub fn delete(&mut self, path: &Path) -> Result<usize> {
        let matches = self.outermost(path)?;
        let mut children = Vec::from_iter(matches.iter().filter_map(|location| location.split_last()));
        children.sort_by_key(|(_, parent)| *parent);
        // One pass over each parent removes all its matches.
        for siblings in children.chunk_by(|left, right| left.1 == right.1).rev() {
            let mut removed = siblings.iter().map(|(position, _)| **position).peekable();
            let mut positions = 0..;
            let mut stays = || positions.next().is_some_and(|position| removed.next_if_eq(&position).is_none());
            match self.root.descend(siblings[0].1) {
                Some(Value::Array(elements)) => elements.retain(|_| stays()),
                Some(Value::Object(members)) => members.retain(|_, _| stays()),
                _ => {}
            }
            self.is_changed = true;
        }
        Ok(children.len())
    }

    /// Empties arrays and objects, and sets numbers to 0. Returns how many have changed.
    pub fn clear(&mut self, path: &Path) -> Result<usize> {
        let matches = self.outermost(path)?;
        let cleared = self.apply(&matches, 0, |value| {
            match value {
                Value::Array(elements) if !elements.is_empty() => elements.clear(),
                Value::Object(members) if !members.is_empty() => members.clear(),
                Value::Number(Number::Integer(0) | Number::Float(0.0)) => return Ok(None),
                Value::Number(number) => *number = Number::Integer(0),
                _ => return Ok(None),
            }
            Ok(Some(()))
        })?;
        Ok(cleared.iter().flatten().count())
    }

    pub fn calculate(&mut self, path: &Path, arithmetic: Arithmetic, operand: Number) -> Results<Number> {
        self.update(path, 0, |value| {
            let Value::Number(number) = value else { return Ok(None) };
            *number = arithmetic.apply(*number, operand)?;
            Ok(Some(*number))
        })
    }

    pub fn toggle(&mut self, path: &Path) -> Results<bool> {
        self.update(path, 0, |value| {
            let Value::Boolean(flag) = value else { return Ok(None) };
            *flag = !*flag;
            Ok(Some(*flag))
        })
    }

    /// Returns the new lengths in bytes.
    pub fn append_text(&mut self, path: &Path, suffix: &str) -> Results<usize> {
        self.update(path, suffix.len(), |value| {
            let Value::String(text) = value else { return Ok(None) };
            text.to_mut().push_str(suffix);
            Ok(Some(text.len()))
        })
    }

    /// Appends if there is no index. Returns the new lengths.
    pub fn insert(&mut self, path: &Path, index: Option<i64>, new: &[Value<'a>]) -> Results<usize> {
        self.update(path, new.iter().map(Value::weight).sum(), |value| {
            let Value::Array(elements) = value else { return Ok(None) };
            let at = index.map_or(Ok(elements.len()), |index| from_start(index, elements).try_into());
            let at = at.ok().filter(|at| *at <= elements.len()).ok_or(Error::Invalid("index out of bounds"))?;
            elements.splice(at..at, new.iter().cloned());
            Ok(Some(elements.len()))
        })
    }

    /// An index beyond an end means that end. An empty array gives `Some(None)`.
    pub fn pop(&mut self, path: &Path, index: i64) -> Results<Option<Value<'a>>> {
        let was_changed = self.is_changed;
        let popped = self.update(path, 0, |value| {
            let Value::Array(elements) = value else { return Ok(None) };
            let at = from_start(index, elements).max(0) as usize;
            Ok(Some(elements.len().checked_sub(1).map(|last| elements.remove(at.min(last)))))
        })?;
        self.is_changed = was_changed || popped.iter().flatten().any(Option::is_some);
        Ok(popped)
    }

    /// Keeps an inclusive range. Returns the new lengths.
    pub fn trim(&mut self, path: &Path, first: i64, last: i64) -> Results<usize> {
        self.update(path, 0, |value| {
            let Value::Array(elements) = value else { return Ok(None) };
            let start = from_start(first, elements).max(0) as usize;
            elements.truncate(from_start(last, elements).max(0) as usize + 1);
            elements.drain(..start.min(elements.len()));
            Ok(Some(elements.len()))
        })
    }

    /// The distinct matches that are not within another one, in document order.
    fn outermost(&mut self, path: &Path) -> Result<Vec<Vec<u32>>> {
        let mut matches = locate(&path.segments, &self.root, &mut self.budget)?;
        matches.sort_unstable();
        matches.dedup_by(|later, kept| later.starts_with(kept));
        Ok(matches)
    }

    fn update<T>(
        &mut self,
        path: &Path,
        added_bytes: usize,
        change: impl FnMut(&mut Value<'a>) -> Result<Option<T>>,
    ) -> Results<T> {
        let matches = locate(&path.segments, &self.root, &mut self.budget)?;
        self.apply(&matches, added_bytes, change)
    }

    fn apply<T>(
        &mut self,
        matches: &[Vec<u32>],
        added_bytes: usize,
        mut change: impl FnMut(&mut Value<'a>) -> Result<Option<T>>,
    ) -> Results<T> {
        let mut results = Vec::from_iter(matches.iter().map(|_| None));
        // A change can move the values within its match, so those go first.
        let mut order = Vec::from_iter(matches.iter().zip(&mut results));
        order.sort_by(|left, right| right.0.cmp(left.0));
        let mut previous = None;
        for (location, result) in order {
            // Successive updates could otherwise build a value that overflows the stack.
            if location.len() > DEPTH_MAX {
                return Err(Error::TooDeep);
            }
            let Some(value) = self.root.descend(location) else { continue };
            if previous.replace(location) == Some(location) {
                self.budget.spend(value.weight())?;
            }
            *result = change(value)?;
            if result.is_some() {
                self.is_changed = true;
                self.added_bytes += added_bytes;
                self.budget.spend(if matches.len() > 1 { COPY_STEPS_PER_BYTE * added_bytes } else { 0 })?;
            }
            if self.added_bytes > self.bytes_max {
                return Err(Error::TooLarge(self.bytes_max));
            }
        }
        Ok(results)
    }
}

fn from_start(index: i64, elements: &[Value]) -> i64 {
    if index < 0 { index + elements.len() as i64 } else { index }
}
