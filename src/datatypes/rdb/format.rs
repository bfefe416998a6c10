//! The versions, type numbers and opcodes of the format.

use crc::{CRC_64_REDIS, Crc, Table};

pub static CRC: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// A server loads its own version and earlier ones, but Valkey none of those from 12 that Redis has added.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Version(pub u16);

impl Version {
    pub(crate) const FIRST_WITH_CHECKSUM: Version = Version(5);
    /// Adds streams.
    pub const REDIS_5: Version = Version(9);
    /// Adds functions, and the counters of streams.
    pub const REDIS_7: Version = Version(10);
    /// Adds field TTLs.
    pub const REDIS_7_4: Version = Version(12);
    /// Adds the state of `XADD IDMP`.
    pub const REDIS_8_6: Version = Version(13);
    /// Has short back lengths; see `Version::has_short_back_lengths`.
    pub const REDIS_8_8: Version = Version(14);
    pub(crate) const REDIS_8_10: Version = Version(15);
    const REDIS_8_12: Version = Version(17);
    /// Adds field TTLs to version 11.
    pub const VALKEY_9: Version = Version(80);
    const VALKEY_9_2: Version = Version(81);
    /// Version 80 with short back lengths, for Valkey 9.1.0 to 9.1.2. This number is never written.
    pub const VALKEY_9_1_0: Version = Version(910);

    pub(crate) fn is_known(self) -> bool {
        (Version(1)..=Version::REDIS_8_12).contains(&self) || matches!(self, Version::VALKEY_9 | Version::VALKEY_9_2)
    }

    pub(crate) fn is_valkey(self) -> bool {
        self >= Version::VALKEY_9
    }

    /// A listpack repeats the size of each element after it. For three sizes, that has a leading zero, which the first
    /// releases of Redis 8.8, Redis 8.10 and Valkey 9.1 leave out. A server may crash on the other form, and no
    /// encoding suits both. Every Redis that loads version 14 reads the short form in it.
    pub(crate) fn has_short_back_lengths(self) -> bool {
        matches!(self, Version::REDIS_8_8 | Version::REDIS_8_10 | Version::VALKEY_9_1_0)
    }

    pub(crate) fn number(self) -> u16 {
        if self == Version::VALKEY_9_1_0 { Version::VALKEY_9.0 } else { self.0 }
    }

    pub(crate) fn header(self) -> String {
        if self.is_valkey() { format!("VALKEY{:03}", self.number()) } else { format!("REDIS{:04}", self.0) }
    }
}

pub mod types {
    pub const STRING: u8 = 0;
    pub const LIST: u8 = 1;
    pub const SET: u8 = 2;
    pub const ZSET_TEXT: u8 = 3;
    pub const HASH: u8 = 4;
    pub const ZSET: u8 = 5;
    pub const MODULE_OPAQUE: u8 = 6;
    pub const MODULE: u8 = 7;
    pub const HASH_ZIPMAP: u8 = 9;
    pub const LIST_ZIPLIST: u8 = 10;
    pub const SET_INTSET: u8 = 11;
    pub const ZSET_ZIPLIST: u8 = 12;
    pub const HASH_ZIPLIST: u8 = 13;
    pub const LIST_ZIPLISTS: u8 = 14;
    pub const STREAM: u8 = 15;
    pub const HASH_LISTPACK: u8 = 16;
    pub const ZSET_LISTPACK: u8 = 17;
    pub const LIST_LISTPACKS: u8 = 18;
    pub const STREAM_WITH_COUNTERS: u8 = 19;
    pub const SET_LISTPACK: u8 = 20;
    pub const STREAM_WITH_ACTIVE_TIMES: u8 = 21;
    pub const VALKEY_HASH_TTLS: u8 = 22;
    pub const VALKEY_PATH_HASH: u8 = 23;
    // The remaining types belong to Redis. Only the release candidates of 7.4 wrote the first two.
    pub const HASH_TTLS_RC: u8 = 22;
    pub const HASH_LISTPACK_TTLS_RC: u8 = 23;
    pub const HASH_TTLS: u8 = 24;
    pub const HASH_LISTPACK_TTLS: u8 = 25;
    pub const STREAM_WITH_PRODUCERS: u8 = 26;
    pub const STREAM_WITH_NACKS: u8 = 27;
    pub const ARRAY: u8 = 28;
    // A template is the field names of some hashes. A payload includes it, and a file refers to an earlier record.
    pub const HASH_LISTPACK_WITH_TEMPLATE: u8 = 29;
    pub const HASH_LISTPACK_OF_TEMPLATE: u8 = 30;
    pub const HASH_WITH_TEMPLATE: u8 = 31;
    pub const HASH_OF_TEMPLATE: u8 = 32;
    pub const BITMAP: u8 = 33;
    pub const SET_LISTPACK_TTLS: u8 = 34;
    pub const SET_TTLS: u8 = 35;
}

pub mod opcodes {
    pub const ENTERPRISE_IDLE: u8 = 107;
    pub const ENTERPRISE_SLOT: u8 = 121;
    pub const NO_EVICTION: u8 = 241;
    pub const VALKEY_COMMAND: u8 = 242;
    pub const HASH_TEMPLATE: u8 = 242;
    pub const VALKEY_SLOT_IMPORT: u8 = 243;
    pub const KEY_METADATA: u8 = 243;
    pub const SLOT_INFO: u8 = 244;
    pub const LIBRARY: u8 = 245;
    pub const MODULE_STATE: u8 = 247;
    pub const IDLE: u8 = 248;
    pub const FREQUENCY: u8 = 249;
    pub const AUXILIARY: u8 = 250;
    pub const RESIZE: u8 = 251;
    pub const EXPIRY_MS: u8 = 252;
    pub const EXPIRY_S: u8 = 253;
    pub const SELECT: u8 = 254;
    pub const END: u8 = 255;
}

/// The tags in the value of a module.
pub mod fields {
    pub const END: u64 = 0;
    pub const SIGNED: u64 = 1;
    pub const UNSIGNED: u64 = 2;
    pub const FLOAT: u64 = 3;
    pub const DOUBLE: u64 = 4;
    pub const STRING: u64 = 5;
}

/// The flags of an entry in a stream's listpack.
pub const ENTRY_DELETED: i64 = 1;
pub const ENTRY_SAME_FIELDS: i64 = 2;
