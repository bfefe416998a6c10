//! Hybrid logical clock: wall time that never decreases along causal order (Kulkarni et al., 2014).

/// From the most significant bit: 48 bits of Unix milliseconds, 8 bits of fraction, and 8 bits that count events or tag
/// the write as a command. A write's timestamp exceeds those that its writer has read and its replica holds.
pub type Timestamp = u64;

const MS_BITS: u32 = 16;
/// The low byte of a plain write's timestamp.
const PLAIN: Timestamp = 0xff;
/// The low byte of an edit's timestamp.
const EDIT: Timestamp = 0xf0;

/// Converts Unix microseconds.
pub fn from_wall_us(now_us: u64) -> Timestamp {
    (now_us / 1000) << MS_BITS | (now_us % 1000 * 256 / 1000) << 8
}

pub fn wall_ms(time: Timestamp) -> u64 {
    time >> MS_BITS
}

/// The timestamp for a write with a causal context: at least `now`, and greater than `seen`.
pub(super) fn next(now: Timestamp, seen: Timestamp) -> Timestamp {
    let time = now.max(seen.saturating_add(1));
    // Skip the low bytes that tag commands.
    if time & 0xff >= EDIT { (time | 0xff).saturating_add(1) } else { time }
}

/// The timestamp for a plain write.
pub(super) fn next_plain(now: Timestamp, seen: Timestamp) -> Timestamp {
    now.max(seen.saturating_add(1)) | PLAIN
}

/// The timestamp, and Paxos ballot, for a round of edits.
pub fn next_edit(now: Timestamp, seen: Timestamp) -> Timestamp {
    let time = now.max(seen.saturating_add(1));
    (if time & 0xff > EDIT { (time | 0xff).saturating_add(1) } else { time }) & !0xff | EDIT
}

/// The time that a context records for a write. It is rounded up for commands, so that a release that predates them
/// cannot increment it into a timestamp that looks like one.
pub(super) fn seen(time: Timestamp) -> Timestamp {
    if is_command(time) { time | 0xff } else { time }
}

/// Whether the timestamp is that of a plain write or an edit.
pub(super) fn is_command(time: Timestamp) -> bool {
    is_edit(time) || time & 0xff == PLAIN
}

pub fn is_edit(time: Timestamp) -> bool {
    time & 0xff == EDIT
}
