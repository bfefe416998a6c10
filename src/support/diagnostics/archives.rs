//! Recovery windows that have stopped.

use kv_coordination::registry::ArchiveReport;

use crate::advice::Advice;
use crate::advice::format::{quoted, uptime};

/// An archiver reports every few seconds, so this outlasts a failover or a restart.
const AGE_S_MAX: u64 = 60;
/// The first bases can take a while. The alert `KvArchiveOld` fires after the same time.
const FIRST_AGE_S_MAX: u64 = 300;

pub fn has_stopped(archive: &ArchiveReport) -> bool {
    archive.age_s > if archive.window.from_ms.is_some() { AGE_S_MAX } else { FIRST_AGE_S_MAX }
}

/// `cluster` holds the connection options to repeat in suggested commands.
pub fn advise(archives: &[ArchiveReport], cluster: &str) -> Vec<Advice> {
    let advise = |archive: &ArchiveReport| {
        let place = archive.place.escape_debug();
        let age = uptime(archive.age_s);
        let summary = match archive.window.from_ms {
            Some(_) => format!("The archive {place} has recorded nothing for {age}."),
            None => format!("The archive {place} has no recovery window after {age}."),
        };
        let detail = "Recent writes cannot be restored from it. Start `kv-cli backup --follow` again, or read its log; \
                      a large new base can take this long. Only if the archiver is retired, run:";
        let command = format!("kv-cli{cluster} backups {} --forget", quoted(&archive.place));
        Advice { summary, details: vec![detail.into()], commands: vec![command] }
    };
    archives.iter().filter(|archive| has_stopped(archive)).map(advise).collect()
}
