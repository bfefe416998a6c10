//! Znode paths.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

/// The digits in a sequential znode's number.
pub const SEQUENCE_DIGITS: usize = 10;

/// An absolute path such as `/members/7`. Cheap to clone.
///
/// The rules are ZooKeeper's, so that every provider accepts the same paths: no empty, `.` or `..` components, no
/// control characters, and no private-use, special or non-BMP characters.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "Arc<str>", into = "Arc<str>")]
pub struct Path(Arc<str>);

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PathError {
    #[error("'{0}' does not begin with '/'")]
    NotAbsolute(String),
    #[error("'{0}' has a repeated or trailing '/'")]
    EmptyName(String),
    #[error("'{0}' contains a '.' or '..' component; relative paths are not supported")]
    Relative(String),
    #[error("'{0}' is not a valid znode name: it contains '/'")]
    Slash(String),
    #[error("'{}' is not allowed in a path", .0.escape_unicode())]
    Character(char),
    #[error("the path is {bytes} bytes long; the limit is {}", Path::BYTES_MAX)]
    TooLong { bytes: usize },
    #[error("the path has {depth} components; the limit is {}", Path::DEPTH_MAX)]
    TooDeep { depth: usize },
}

impl Path {
    pub const BYTES_MAX: usize = 1024;
    /// The maximum number of components.
    pub const DEPTH_MAX: usize = 32;

    pub fn root() -> Path {
        Path("/".into())
    }

    /// The path of a direct child.
    ///
    /// # Errors
    /// [`PathError`] if `name` is invalid, or the path would be too long or too deep.
    pub fn child(&self, name: &str) -> Result<Path, PathError> {
        if name.contains('/') {
            return Err(PathError::Slash(name.into()));
        }
        let above = if self.is_root() { "" } else { self.as_str() };
        format!("{above}/{name}").parse()
    }

    /// Appends a zero-padded sequence number.
    ///
    /// # Errors
    /// [`PathError::TooLong`].
    pub fn numbered(&self, sequence: u64) -> Result<Path, PathError> {
        format!("{self}{sequence:0digits$}", digits = SEQUENCE_DIGITS).parse()
    }

    pub fn is_root(&self) -> bool {
        self.as_str() == "/"
    }

    pub fn parent(&self) -> Option<Path> {
        let (above, _) = self.as_str().rsplit_once('/').filter(|_| !self.is_root())?;
        Some(if above.is_empty() { Path::root() } else { Path(above.into()) })
    }

    /// The last component; empty for the root.
    pub fn name(&self) -> &str {
        self.as_str().rsplit_once('/').map_or("", |(_, name)| name)
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// The ancestors, from the parent to the root.
    pub fn ancestors(&self) -> impl Iterator<Item = Path> {
        std::iter::successors(self.parent(), Path::parent)
    }

    fn check(text: &str) -> Result<(), PathError> {
        if text.len() > Path::BYTES_MAX {
            return Err(PathError::TooLong { bytes: text.len() });
        }
        let names = text.strip_prefix('/').ok_or_else(|| PathError::NotAbsolute(text.into()))?;
        if names.is_empty() {
            return Ok(());
        }
        for name in names.split('/') {
            match name {
                "" => return Err(PathError::EmptyName(text.into())),
                "." | ".." => return Err(PathError::Relative(text.into())),
                _ => {}
            }
        }
        if let Some(character) = names.chars().find(|c| is_refused(*c)) {
            return Err(PathError::Character(character));
        }
        match names.split('/').count() {
            depth if depth > Path::DEPTH_MAX => Err(PathError::TooDeep { depth }),
            _ => Ok(()),
        }
    }
}

/// ZooKeeper checks each half of a surrogate pair, so it rejects every character outside the Basic Multilingual Plane.
fn is_refused(character: char) -> bool {
    character.is_control() || matches!(character, '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)
}

impl FromStr for Path {
    type Err = PathError;

    fn from_str(text: &str) -> Result<Path, PathError> {
        Path::check(text).map(|()| Path(text.into()))
    }
}

impl TryFrom<Arc<str>> for Path {
    type Error = PathError;

    fn try_from(text: Arc<str>) -> Result<Path, PathError> {
        Path::check(&text).map(|()| Path(text))
    }
}

impl From<Path> for Arc<str> {
    fn from(path: Path) -> Arc<str> {
        path.0
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

impl fmt::Debug for Path {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(self.as_str())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::conformance::path;

    #[test]
    fn takes_paths_apart() {
        let deep = path("/members/7/live");
        assert_eq!((deep.parent(), deep.name()), (Some(path("/members/7")), "live"));
        assert_eq!(Vec::from_iter(deep.ancestors()), [path("/members/7"), path("/members"), path("/")]);
        assert_eq!((Path::root().parent(), Path::root().name()), (None, ""));
        assert_eq!(path("/top").parent(), Some(Path::root()));
    }

    #[test]
    fn puts_paths_together() {
        assert_eq!(Path::root().child("a").unwrap().child("ü.x").unwrap(), path("/a/ü.x"));
        assert_eq!(path("/election/n-").numbered(42).unwrap(), path("/election/n-0000000042"));
        assert_eq!(path("/a").child("b/c"), Err(PathError::Slash("b/c".into())));
        assert!(path(&format!("/{}", "x".repeat(Path::BYTES_MAX - 5))).numbered(1).is_err());
    }

    #[test]
    fn refuses_what_zookeeper_refuses() {
        for empty in ["//", "/a/", "/a//b"] {
            assert_eq!(empty.parse::<Path>(), Err(PathError::EmptyName(empty.into())));
        }
        for relative in ["/.", "/a/..", "/a/./b"] {
            assert_eq!(relative.parse::<Path>(), Err(PathError::Relative(relative.into())));
        }
        for absent in ["", "a", "a/b"] {
            assert_eq!(absent.parse::<Path>(), Err(PathError::NotAbsolute(absent.into())));
        }
        for character in ['\0', '\n', '\u{7f}', '\u{9f}', '\u{e000}', '\u{f8ff}', '\u{fff0}', '😀'] {
            assert_eq!(format!("/a{character}").parse::<Path>(), Err(PathError::Character(character)));
        }
        for fine in ["/...", "/.a", "/a b", "/ü", "/\u{f900}"] {
            assert_eq!(path(fine).as_str(), fine);
        }
    }

    #[test]
    fn refuses_the_long_and_the_deep() {
        let deep = |names: usize| "/n".repeat(names);
        assert!(deep(Path::DEPTH_MAX).parse::<Path>().is_ok());
        assert_eq!(deep(Path::DEPTH_MAX + 1).parse::<Path>(), Err(PathError::TooDeep { depth: Path::DEPTH_MAX + 1 }));
        let long = format!("/{}", "x".repeat(Path::BYTES_MAX));
        assert_eq!(long.parse::<Path>(), Err(PathError::TooLong { bytes: Path::BYTES_MAX + 1 }));
    }

    #[test]
    fn decoding_checks_as_well() {
        let bytes = kv_core::msgpack::encode("/a/../b");
        assert!(kv_core::msgpack::decode::<Path>(&bytes).is_err());
        let bytes = kv_core::msgpack::encode(&path("/a/b"));
        assert_eq!(kv_core::msgpack::decode::<Path>(&bytes).unwrap(), path("/a/b"));
    }
}
