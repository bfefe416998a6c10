//! Recovery windows that have stopped, and backup places that are not pruned.

use kv_coordination::registry::ArchiveReport;

use crate::Severity::Warning;
use crate::advice::format::{quoted, uptime};
use crate::{Facts, Problem};

/// An archiver reports every few seconds, so this outlasts a failover or a restart.
const AGE_S_MAX: u64 = 60;
/// The first bases can take a while. The alert `KvArchiveOld` fires after the same time.
const FIRST_AGE_S_MAX: u64 = 300;

pub fn has_stopped(archive: &ArchiveReport) -> bool {
    archive.age_s > if archive.window.from_ms.is_some() { AGE_S_MAX } else { FIRST_AGE_S_MAX }
}

pub(crate) fn find(facts: &Facts, problems: &mut Vec<Problem>) {
    let options = &facts.options;
    for archive in facts.archives().into_iter().flatten().filter(has_stopped) {
        let place = archive.place.escape_debug();
        let age = uptime(archive.age_s);
        let summary = match archive.window.from_ms {
            Some(_) => format!("The archive {place} has recorded nothing for {age}."),
            None => format!("The archive {place} has no recovery window after {age}."),
        };
        let advice = "Recent writes cannot be restored from it. Start `kv-cli backup --follow` again, or read its log; \
                      a large new base can take this long. Only if the archiver is retired, run:";
        let command = format!("kv-cli{options} backups {} --forget", quoted(&archive.place));
        problems.push(Problem::new(Warning, summary, advice).with_command(command));
    }
    for (place, _) in facts.known_backup_places().filter(|(_, record)| record.pruning_failed) {
        let summary = format!("Old backups in {} could not be deleted.", place.escape_debug());
        let advice = "The place will fill up. Read the log of its backup schedule. To list its backups:";
        let command = format!("kv-cli{options} backups {}", quoted(place));
        problems.push(Problem::new(Warning, summary, advice).with_command(command));
    }
}
