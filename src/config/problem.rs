//! Collects configuration errors with their locations.

use std::fmt;

use kv_core::sort::ColdSort;

use super::complaint::Complaint;

/// An invalid configuration. Displays one problem per line.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConfigError {
    /// Sorted by file and line; never empty.
    pub problems: Vec<Problem>,
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        let lines: Vec<String> = self.problems.iter().map(Problem::to_string).collect();
        f.write_str(&lines.join("\n"))
    }
}

impl std::error::Error for ConfigError {}

/// One error and its location.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Problem {
    pub place: Place,
    /// The key's full path, such as `limits.key_bytes_max`; empty if the problem concerns the whole file.
    pub key: String,
    pub complaint: Complaint,
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match (&self.place, self.key.as_str()) {
            (place @ Place::Argument(_), _) | (place, "") => write!(f, "{place}: {}", self.complaint),
            (place, key) => write!(f, "{place}: {key}: {}", self.complaint),
        }
    }
}

/// Where a value came from.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Place {
    /// A flag or an environment variable.
    Argument(&'static str),
    /// A whole file, or a key that is absent from it.
    File(String),
    /// A file and a 1-based line.
    Line(String, usize),
}

impl Place {
    fn file(&self) -> Option<&str> {
        match self {
            Place::Argument(_) => None,
            Place::File(file) | Place::Line(file, _) => Some(file),
        }
    }
}

impl fmt::Display for Place {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        match self {
            Place::Argument(name) => f.write_str(name),
            Place::File(file) => f.write_str(file),
            Place::Line(file, line) => write!(f, "{file}:{line}"),
        }
    }
}

/// Keeps only the first problem of each key, which usually caused the later ones.
#[derive(Default, Debug)]
pub(super) struct Problems(Vec<Problem>);

impl Problems {
    pub fn push(&mut self, problem: Problem) {
        let same = |other: &Problem| other.key == problem.key && other.place.file() == problem.place.file();
        if problem.key.is_empty() || !self.0.iter().any(same) {
            self.0.push(problem);
        }
    }

    pub fn extend(&mut self, others: Problems) {
        self.0.extend(others.0);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether `key` has a problem in any file.
    pub fn about(&self, key: &str) -> bool {
        self.0.iter().any(|problem| problem.key == key)
    }
}

impl From<Problem> for Problems {
    fn from(problem: Problem) -> Problems {
        Problems(vec![problem])
    }
}

impl From<Problems> for ConfigError {
    fn from(Problems(mut problems): Problems) -> ConfigError {
        problems.cold_sort_by(|one, other| (&one.place, &one.key).cmp(&(&other.place, &other.key)));
        ConfigError { problems }
    }
}
