//! Divides an archive where the cluster's clock was set back.
//!
//! Within an *era*, times increase with the positions in the logs, so a time names one state. Between eras only their
//! numbers give the order. Each era has its own directory, and starts with new bases.

use std::ops::Range;

use kv_backup::codec::Codec;
use kv_backup::place::Place;
use kv_cli_runtime::CliError;

use crate::format::{Directory, SetBack, era_number};
use crate::index::{BadFiles, Index};
use crate::window::Window;

pub struct Era {
    /// From 1.
    pub number: u32,
    pub root: Directory,
    pub index: Index,
    /// The times that the clock may have shown during this era, or will show.
    pub shown: Window,
}

impl Era {
    /// Oldest first. Empty if the place has no archive.
    pub async fn list(place: &Place, codec: &Codec, bad: &BadFiles) -> Result<Vec<Era>, CliError> {
        let mut eras = vec![];
        for number in numbers(place, codec).await? {
            let root = Directory::of_era(place, codec, number);
            let index = Index::list(&root, bad).await?;
            if !index.is_empty() {
                eras.push(Era { number, root, index, shown: Window::default() });
            }
        }
        let mut end_ms = u64::MAX;
        for era in eras.iter_mut().rev() {
            let set_back = era.index.set_back();
            era.shown = era.without_skipped(set_back.map_or(0, |set_back| set_back.to_ms)..end_ms);
            end_ms = set_back.map_or(u64::MAX, |SetBack { from_ms, .. }| from_ms);
        }
        Ok(eras)
    }

    fn without_skipped(&self, times: Range<u64>) -> Window {
        let skipped = self.index.catalogs.values().flat_map(|catalog| &catalog.skipped);
        let remove = |rest: Window, skipped: &Range<u64>| {
            rest.intersection(&Window::from_iter([0..skipped.start, skipped.end..u64::MAX]))
        };
        skipped.fold(Window::from_iter([times]), remove)
    }

    /// Of one bucket, or of all.
    pub fn window(&self, bucket: Option<&str>) -> Window {
        bucket.map_or_else(|| self.index.window(), |bucket| self.index.window_of(bucket))
    }
}

/// The eras that have a directory, in order. The first always counts.
pub async fn numbers(place: &Place, codec: &Codec) -> Result<Vec<u32>, CliError> {
    let listing = Directory::of_era(place, codec, 1).place.list().await?;
    let mut numbers = Vec::from_iter(listing.directories.iter().filter_map(|name| era_number(name)).chain([1]));
    numbers.sort_unstable();
    Ok(numbers)
}
