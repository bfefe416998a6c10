//! What `SLOWLOG` and `MONITOR` show of a command.

use bytes::Bytes;
use kv_core::access::Need;
use kv_core::key::Key;
use kv_node::clients::access::Caller;

pub const REDACTED: &str = "(redacted)";
/// Their arguments may be passwords.
const SECRET_COMMANDS: [&str; 7] =
    ["auth", "hello", "config|set", "acl|setuser", "acl|getuser", "acl|deluser", "acl|dryrun"];

#[derive(Clone, Copy)]
pub struct ExcerptLimits {
    pub words: usize,
    word_bytes: usize,
}

/// The same as in Redis.
pub const SLOWLOG: ExcerptLimits = ExcerptLimits { words: 32, word_bytes: 128 };
pub const MONITOR: ExcerptLimits = ExcerptLimits { words: 128, word_bytes: 1024 };

/// Copies the start of a command that has `count` words.
pub fn excerpt<'a>(
    command: &'static str,
    words: impl IntoIterator<Item = &'a Bytes>,
    count: usize,
    limits: ExcerptLimits,
) -> Vec<Bytes> {
    if SECRET_COMMANDS.contains(&command) {
        return redacted(command, count);
    }
    let shorten = |word: &Bytes| match word.len().saturating_sub(limits.word_bytes) {
        0 => Bytes::copy_from_slice(word),
        more => [&word[..limits.word_bytes], format!("... ({more} more bytes)").as_bytes()].concat().into(),
    };
    let shown = if count > limits.words { limits.words - 1 } else { count };
    let rest = (shown < count).then(|| format!("... ({} more arguments)", count - shown).into());
    words.into_iter().take(shown).map(shorten).chain(rest).collect()
}

pub fn redacted(command: &'static str, count: usize) -> Vec<Bytes> {
    command.split('|').chain([REDACTED]).take(count).map(Bytes::from).collect()
}

/// Unless a command is confined to one key, its arguments may hold the data of any key or channel.
pub fn may_see_arguments(viewer: &Caller, command: &str, only_key: Option<&Key>) -> bool {
    if let Some(key) = only_key {
        return viewer.could(Need::SeeValue(&key.bucket, &key.name));
    }
    let names_channels = ["publish", "subscribe", "numsub"].iter().any(|suffix| command.ends_with(suffix));
    viewer.could(Need::SeeAllValues) && (!names_channels || viewer.could(Need::SeeAllChannels))
}
