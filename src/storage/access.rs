//! Explains permission errors and suggests the command that fixes them.

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

pub(super) fn explain(path: &Path, source: &io::Error) -> String {
    if source.kind() == io::ErrorKind::ReadOnlyFilesystem {
        return "its file system is mounted read-only".into();
    }
    let own = rustix::process::geteuid().as_raw();
    if own == 0 {
        return "even root is denied; check for a sandbox, a security policy or an immutable flag (lsattr)".into();
    }
    let quoted = quote(path);
    match fs::metadata(path) {
        Ok(_) => match owned_by_another(path, own) {
            Some(owner) => format!(
                "it contains files of user {owner}, but this process runs as user {own}. As root: \
                 chown -R {own} {quoted}"
            ),
            None => format!("its permissions deny access to its owner, user {own}. Run: chmod -R u+rwX {quoted}"),
        },
        Err(_) => {
            let reached = path.ancestors().skip(1).find_map(|above| Some((above, fs::metadata(above).ok()?)));
            let (above, owner) = reached.map_or((path, 0), |(above, found)| (above, found.uid()));
            format!(
                "user {own} lacks permission in {}, which belongs to user {owner}. As root: mkdir -p {quoted} && \
                 chown -R {own} {quoted}; or choose another directory",
                above.display()
            )
        }
    }
}

/// The owner of the first entry at or below `path` that does not belong to `own`.
fn owned_by_another(path: &Path, own: u32) -> Option<u32> {
    let found = fs::symlink_metadata(path).ok()?;
    if found.uid() != own {
        return Some(found.uid());
    }
    let entries = found.is_dir().then(|| fs::read_dir(path).ok()).flatten();
    entries.into_iter().flatten().flatten().find_map(|entry| owned_by_another(&entry.path(), own))
}

/// Quotes a path for a shell, if necessary.
pub(super) fn quote(path: &Path) -> String {
    let path = path.display().to_string();
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+,:@%=".contains(c);
    if !path.is_empty() && path.chars().all(is_plain) { path } else { format!("'{}'", path.replace('\'', r"'\''")) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_quoted_for_a_shell() {
        for (path, quoted) in
            [("/var/lib/kv", "/var/lib/kv"), ("/my data", "'/my data'"), ("/it's", r"'/it'\''s'"), ("/a;b", "'/a;b'")]
        {
            assert_eq!(quote(Path::new(path)), quoted);
        }
    }
}
