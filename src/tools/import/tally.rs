//! Counts the results of the writes of an import.

use kv_cli_runtime::Exit;

use crate::writer::Outcome;

/// The import stops after the cluster fails this many writes in a row.
const REFUSED_MAX: u64 = 100;

#[derive(Default)]
pub struct Tally {
    pub keys: u64,
    pub values: u64,
    pub existing: u64,
    pub expired: u64,
    pub failed: u64,
    /// The failures that the cluster's state has caused. The other entries can never be written as they are.
    pub refused: u64,
    refused_in_a_row: u64,
    /// The highest exit code of any failure.
    pub exit: Option<Exit>,
}

impl Tally {
    pub(crate) fn record(&mut self, outcome: Outcome) {
        self.refused_in_a_row = 0;
        match outcome {
            Outcome::Written(values) => {
                self.keys += 1;
                self.values += values;
            }
            Outcome::Skipped => self.existing += 1,
            Outcome::Expired => self.expired += 1,
        }
    }

    pub(crate) fn fail(&mut self, exit: Exit) {
        self.failed += 1;
        self.exit = self.exit.max(Some(exit));
        if exit != Exit::Usage {
            self.refused += 1;
            self.refused_in_a_row += 1;
        }
    }

    pub(crate) fn should_stop(&self) -> bool {
        self.exit == Some(Exit::CannotConnect) || self.refused_in_a_row >= REFUSED_MAX
    }
}
