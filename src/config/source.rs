//! Tracks the line or flag that set each configuration key.

use std::collections::BTreeMap;

use super::complaint::Complaint;
use super::problem::{Place, Problem};

/// The origin of a configuration's keys, by full path, such as `nodes[1].address`.
#[derive(Default, Debug)]
pub(super) struct Source {
    file: String,
    lines: BTreeMap<String, usize>,
    flags: BTreeMap<String, Place>,
}

impl Source {
    /// `file` is the name to show in errors, or `command line`.
    pub fn new(file: impl Into<String>) -> Source {
        Source { file: file.into(), ..Source::default() }
    }

    pub fn found(&mut self, key: &str, line: usize) {
        self.lines.insert(key.into(), line);
    }

    /// Records a flag that exists only for this key.
    pub fn overridden(&mut self, key: &str, argument: &'static str) {
        self.set_by(key, Place::Argument(argument));
    }

    pub fn set_by(&mut self, key: &str, flag: Place) {
        self.flags.insert(key.into(), flag);
    }

    /// Whether `key` was set explicitly.
    pub fn has(&self, key: &str) -> bool {
        self.lines.contains_key(key) || self.is_set_by_flag(key)
    }

    pub fn is_set_by_flag(&self, key: &str) -> bool {
        self.flags.contains_key(key)
    }

    pub fn at_line(&self, line: usize) -> Place {
        Place::Line(self.file.clone(), line)
    }

    /// The line of `key`, or else of the innermost enclosing table in the file.
    pub fn line(&self, key: &str) -> Option<usize> {
        let mut path = key;
        loop {
            if let Some(line) = self.lines.get(path) {
                return Some(*line);
            }
            path = &path[..path.rfind(['.', '['])?];
        }
    }

    pub fn problem(&self, key: impl Into<String>, complaint: Complaint) -> Problem {
        let key = key.into();
        let place = match (self.flags.get(&key), self.line(&key)) {
            (Some(flag), _) => flag.clone(),
            (None, Some(line)) => self.at_line(line),
            (None, None) => Place::File(self.file.clone()),
        };
        Problem { place, key, complaint }
    }
}

/// The 1-based line number of a byte offset.
pub(super) fn line_of(text: &str, byte: usize) -> usize {
    1 + text.as_bytes()[..byte.min(text.len())].iter().filter(|b| **b == b'\n').count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_count_from_one() {
        let lines =
            ["a\nb\n\nc", "a\r\nb\r\n\r\nc"].map(|text| (0..9).map(|byte| line_of(text, byte)).collect::<Vec<_>>());
        assert_eq!(lines[0], [1, 1, 2, 2, 3, 4, 4, 4, 4]);
        assert_eq!(lines[1], [1, 1, 1, 2, 2, 2, 3, 3, 4]);
    }

    #[test]
    fn an_absent_key_is_reported_at_its_table() {
        let mut source = Source::new("f");
        source.found("nodes[0]", 3);
        source.found("nodes[0].id", 4);
        let line = |key| source.line(key);
        assert_eq!((line("nodes[0].id"), line("nodes[0].zone"), line("nodes[1].id")), (Some(4), Some(3), None));
    }

    #[test]
    fn an_argument_wins_over_the_file() {
        let mut source = Source::new("f");
        source.found("listen", 3);
        source.overridden("listen", "--listen");
        assert_eq!(
            source.problem("listen", Complaint::Missing("one")).to_string(),
            "--listen: is missing; expected one"
        );
    }
}
