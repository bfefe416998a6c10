//! The metrics of each place that holds a series of backups.

use std::fmt;

use kv_diagnostics::Facts;
use prometheus_client::encoding::DescriptorEncoder;

use super::encode::gauges;

#[derive(Debug, Default)]
pub struct PlaceMetrics {
    ages_s: Vec<(String, u64)>,
    pruning_failed: Vec<(String, u64)>,
    archive_ages_s: Vec<(String, u64)>,
    archive_windows_s: Vec<(String, u64)>,
}

impl PlaceMetrics {
    /// The result is empty while the coordination service is unavailable.
    pub fn of(facts: &Facts) -> PlaceMetrics {
        let mut metrics = PlaceMetrics::default();
        for archive in facts.archives().into_iter().flatten() {
            metrics.archive_ages_s.push((archive.place.clone(), archive.age_s));
            metrics.archive_windows_s.push((archive.place, archive.length_s));
        }
        for (name, place) in facts.known_backup_places() {
            metrics.ages_s.push((name.clone(), place.age_s(facts.now_ms)));
            metrics.pruning_failed.push((name.clone(), place.pruning_failed.into()));
        }
        metrics
    }

    pub fn encode(&self, encoder: &mut DescriptorEncoder) -> fmt::Result {
        let mut by_place = |name: &str, help: &str, values: &[(String, u64)]| {
            gauges(encoder, name, help, "place", values.iter().map(|(place, value)| (place, *value as f64)))
        };
        let help = "Age of the newest complete backup of a series, or of its first attempt, by place.";
        by_place("kv_backup_place_age_seconds", help, &self.ages_s)?;
        let help = "Whether the last pruning of a series failed, by place.";
        by_place("kv_backup_pruning_failed", help, &self.pruning_failed)?;
        let help = "Time since the end of an archive's recovery window, or since its first attempt, by place.";
        by_place("kv_archive_age_seconds", help, &self.archive_ages_s)?;
        let help = "Length of an archive's recovery window since its last gap, by place.";
        by_place("kv_archive_window_seconds", help, &self.archive_windows_s)
    }
}
