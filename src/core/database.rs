//! The buckets of Redis databases.

use serde::Serialize;

use crate::key::DEFAULT_BUCKET;

/// The limit of `resp.databases`.
pub const DATABASES_MAX: u32 = 10_000;

/// Which bucket is database 0. Every other database N is the bucket `dbN`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum DatabaseZero {
    /// Redis clients share the bucket of bare keys. That is so in every cluster that has not recorded a choice.
    #[default]
    Default,
    Db0,
}

impl DatabaseZero {
    #[inline]
    pub fn bucket(self) -> &'static str {
        match self {
            DatabaseZero::Default => DEFAULT_BUCKET,
            DatabaseZero::Db0 => "db0",
        }
    }

    pub fn bucket_of(self, database: u32) -> String {
        if database == 0 { self.bucket().into() } else { format!("db{database}") }
    }

    #[inline]
    pub fn database_of(self, bucket: &[u8]) -> Option<u32> {
        match bucket {
            [b'd', b'b', b'1'..=b'9', ..] => str::from_utf8(&bucket[2..]).ok()?.parse().ok(),
            _ => (bucket == self.bucket().as_bytes()).then_some(0),
        }
    }
}

/// The number that a bucket has if it is a database. Both `default` and `db0` give 0, so this does not say that it is.
pub fn database_number(bucket: &[u8]) -> Option<u32> {
    DatabaseZero::Default.database_of(bucket).or(DatabaseZero::Db0.database_of(bucket))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_database_has_one_bucket() {
        let names = ["default", "db0", "db00", "db1", "db01", "db12", "db", "carts"];
        let numbers = |zero: DatabaseZero| names.map(|name| zero.database_of(name.as_bytes()));
        assert_eq!(numbers(DatabaseZero::Default), [Some(0), None, None, Some(1), None, Some(12), None, None]);
        assert_eq!(numbers(DatabaseZero::Db0), [None, Some(0), None, Some(1), None, Some(12), None, None]);
        assert_eq!([0, 12].map(|database| DatabaseZero::Db0.bucket_of(database)), ["db0", "db12"]);
    }
}
