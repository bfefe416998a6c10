//! Access to the storage engine: the [`disk`] writer, the [`pages`] of collections, and the [`readable`] part of a
//! damaged store.

pub mod disk;
pub mod format;
pub mod pages;
pub mod readable;
