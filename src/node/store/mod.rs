//! Access to the storage engine: the [`disk`] writer, and the [`pages`] of collections.

pub mod disk;
pub mod pages;
pub mod readable;
