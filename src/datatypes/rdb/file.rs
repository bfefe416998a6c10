//! A whole file: the header, the keys and other records, and the checksum.

use std::io::{self, BufRead, Read, Seek, Write};

use bytes::Bytes;
use kv_core::containment::contain;
use lz4_flex::frame::FrameDecoder;

use crate::decoder::{Splitter, Templates, decode, field_names};
use crate::format::CRC;
use crate::format::opcodes::*;
use crate::input::Input;
use crate::{Error, PartSink, Result, Value, Version, module};

const MAGIC: [&[u8]; 2] = [b"REDIS", b"VALKEY"];
/// With `rdbcompression lz4` or `zstd`, Valkey compresses the whole file. The codec is the fifth of seven bytes.
const COMPRESSED_MAGIC: &[u8] = b"VCS\x01";
const LZ4_HEADER: [u8; 7] = *b"VCS\x01\x01\0\x01";
const ZSTD_HEADER: [u8; 7] = *b"VCS\x01\x02\0\x01";
const ZSTD_ADVICE: &str = "it is compressed with zstd, which KV cannot read; replace it with the output of \
                           `tail -c +8 FILE | zstd -d`, or save it again with `rdbcompression yes`";
pub const BLANK_HEADER: [u8; 9] = [0; _];
const STRING_BYTES_MAX: usize = 128 << 20;
/// A diskless transfer ends with this many hex digits, which `redis-cli --rdb -` passes on.
const TRANSFER_MARK_BYTES: usize = 40;

#[derive(Clone, PartialEq, Debug)]
pub enum Item {
    Key {
        database: u32,
        name: Bytes,
        expires_ms: Option<u64>,
        value: Value,
    },
    /// The source code of a function library.
    Library(Bytes),
    /// Names the type of some state that a module keeps outside of keys.
    ModuleState(String),
    /// The names of the search indexes.
    Indexes(Vec<String>),
}

pub struct Reader<'a> {
    input: Input<'a>,
    version: Version,
    database: u32,
    part_bytes: usize,
    templates: Templates,
    is_preamble: bool,
    is_compressed: bool,
}

/// Whether the input starts like an RDB file, even if its magic bytes are cut off or one of them is damaged.
pub fn has_magic(head: &[u8]) -> bool {
    let differences = |magic: &[u8]| magic.iter().zip(head).filter(|(one, other)| one != other).count();
    let has_version = |magic: &[u8]| head.get(magic.len()) == Some(&b'0');
    let is_plain = MAGIC.iter().any(|magic| differences(magic) <= has_version(magic).into());
    !head.is_empty() && is_plain || is_compressed(head)
}

/// Such a file has nothing after its RDB data.
pub fn is_compressed(head: &[u8]) -> bool {
    head.starts_with(COMPRESSED_MAGIC)
}

impl<'a> Reader<'a> {
    /// A collection that takes more than `part_bytes` of memory is read in parts.
    pub fn new(source: impl BufRead + 'a, part_bytes: usize) -> Result<Reader<'a>> {
        let mut input = Input::new(source, STRING_BYTES_MAX);
        let mut start = input.array()?;
        let is_compressed = start == LZ4_HEADER;
        if is_compressed {
            input = Input::new(FrameDecoder::new(input.into_rest()), STRING_BYTES_MAX);
            start = input.array()?;
        } else if start == ZSTD_HEADER {
            return Err(Error::Refused(ZSTD_ADVICE));
        }
        let header = [&start[..], &input.array::<2>()?].concat();
        let number = MAGIC.iter().find_map(|magic| str::from_utf8(header.strip_prefix(*magic)?).ok()?.parse().ok());
        let version = number.map(Version).filter(|version| version.0 > 0 && version.header().as_bytes() == header);
        let version = version.ok_or_else(|| Error::Unknown(format!("the header {}", header.escape_ascii())))?;
        // A new encoding gets a new type or opcode, which is an error only if the file uses it.
        if !version.is_known() {
            input.warnings.insert("the file's RDB version is newer than this release, but all its encodings are known");
        }
        Ok(Reader {
            input,
            version,
            database: 0,
            part_bytes,
            templates: Templates::new(),
            is_preamble: false,
            is_compressed,
        })
    }

    /// Reads the start of an append-only file, so that commands may follow the checksum.
    pub fn expect_commands(&mut self) {
        self.is_preamble = true;
    }

    /// The number of bytes read, after decompression.
    pub fn offset(&self) -> u64 {
        self.input.offset()
    }

    /// The name and the value, if a new reader's file starts with a field that describes it.
    pub fn first_field(mut self) -> Option<(Bytes, Bytes)> {
        self.input.byte().ok().filter(|code| *code == AUXILIARY)?;
        Some((self.input.string().ok()?, self.input.string().ok()?))
    }

    pub fn warnings(&self) -> impl Iterator<Item = &'static str> {
        self.input.warnings.iter().copied()
    }

    /// Returns `None` at the end of an intact file. Until then, the checksum has not confirmed any item.
    pub fn next_item(&mut self, sink: PartSink) -> Result<Option<Item>> {
        contain("the decoding of an RDB file", || self.decode_item(sink))?
    }

    fn decode_item(&mut self, sink: PartSink) -> Result<Option<Item>> {
        let (input, mut expires_ms) = (&mut self.input, None);
        loop {
            match input.byte()? {
                END => return self.finish().map(|()| None),
                SELECT => self.database = input.length()?.try_into().map_err(|_| Error::Corrupt("database"))?,
                EXPIRY_S => expires_ms = Some(1000 * u64::from(u32::from_le_bytes(input.array()?))),
                EXPIRY_MS => expires_ms = input.time()?,
                FREQUENCY => input.skip(1)?,
                IDLE | ENTERPRISE_IDLE | ENTERPRISE_SLOT => input.skip_lengths(1)?,
                RESIZE => input.skip_lengths(2)?,
                SLOT_INFO => input.skip_lengths(3)?,
                AUXILIARY => {
                    if let (b"aof-base", b"1") = (&input.string()?[..], &input.string()?[..])
                        && !self.is_preamble
                    {
                        input
                            .warnings
                            .insert("the file is the base of an AOF, and lacks the writes of its other files");
                    }
                }
                LIBRARY => return Ok(Some(Item::Library(input.string()?))),
                MODULE_STATE => {
                    let name = module::name_of(input.length()?);
                    if name != module::INDEXES_TYPE {
                        return module::skip_fields(input).map(|()| Some(Item::ModuleState(name)));
                    }
                    return Ok(Some(module::index_names(input)?.map_or(Item::ModuleState(name), Item::Indexes)));
                }
                VALKEY_SLOT_IMPORT if self.version.is_valkey() => {
                    return Err(Error::Refused("it has a slot migration in progress; save the file after that"));
                }
                KEY_METADATA => {
                    input.warnings.insert("the metadata that modules have attached to keys is left out");
                    module::skip_metadata(input)?;
                }
                VALKEY_COMMAND if self.version.is_valkey() => {
                    return Err(Error::Refused("it was sent to a replica, and has commands among its keys; use SAVE"));
                }
                HASH_TEMPLATE => {
                    input.has_skipped = false;
                    self.templates.insert(input.length()?, field_names(input)?);
                }
                NO_EVICTION if !self.version.is_valkey() => {
                    input.warnings.insert("the marks of BLESS are left out, so those keys can be evicted");
                }
                code => {
                    input.has_skipped = false;
                    let name = input.string()?;
                    let splitter = Splitter { part_bytes: self.part_bytes, sink };
                    let mut value = decode(input, self.version, code, &self.templates, splitter)?;
                    if input.has_skipped {
                        value = Value::Unsupported(format!("a string of more than {} MiB", STRING_BYTES_MAX >> 20));
                    }
                    return Ok(Some(Item::Key { database: self.database, name, expires_ms, value }));
                }
            }
        }
    }

    fn finish(&mut self) -> Result<()> {
        let (expected, input) = (self.input.checksum(), &mut self.input);
        match if self.version < Version::FIRST_WITH_CHECKSUM { 0 } else { u64::from_le_bytes(input.array()?) } {
            // The compressed frame has a checksum, which is verified at its end.
            0 if self.is_compressed => {}
            0 => _ = input.warnings.insert("the file has no checksum, so damage to its values cannot be detected"),
            stored if stored != expected => return Err(Error::Checksum),
            _ => {}
        }
        if self.is_compressed {
            // The first read ends the frame, and the second looks beyond it.
            return if input.is_at_end()? && input.is_at_end()? { Ok(()) } else { Err(Error::TrailingData) };
        }
        if self.is_preamble {
            return Ok(());
        }
        let is_mark = |mark: [u8; TRANSFER_MARK_BYTES]| mark.iter().all(u8::is_ascii_hexdigit);
        let is_complete = input.is_at_end()? || input.array().is_ok_and(is_mark) && input.is_at_end()?;
        if is_complete { Ok(()) } else { Err(Error::TrailingData) }
    }
}

impl Version {
    /// The newest version that [`Encoder::for_server`](crate::Encoder::for_server) may use for the server that has
    /// written this file. `None` if the file does not tell.
    pub fn of_writer(source: impl BufRead) -> Option<Version> {
        let reader = Reader::new(source, 0).ok()?;
        let version = reader.version;
        // The first field of a server's file is its release. KV writes none, and often an older version than it may.
        let (_, release) = reader.first_field().filter(|(name, _)| name.ends_with(b"-ver")).unwrap_or_default();
        match &release[..] {
            b"9.1.0" | b"9.1.1" | b"9.1.2" if version.is_valkey() => Some(Version::VALKEY_9_1_0),
            _ if version.is_valkey() => Some(Version::VALKEY_9),
            _ if version.has_short_back_lengths() => Some(Version::REDIS_8_8),
            [] => None,
            [b'5' | b'6', b'.', ..] => Some(Version::REDIS_5),
            _ => (version >= Version::REDIS_7).then_some(version.min(Version::REDIS_8_6)),
        }
    }
}

/// Completes a file that has [`BLANK_HEADER`] and the output of an [`Encoder`](crate::Encoder), which knows the version
/// only at its end.
pub fn finish_file(version: Version, mut file: impl Read + Write + Seek) -> io::Result<()> {
    file.rewind()?;
    file.write_all(version.header().as_bytes())?;
    file.rewind()?;
    let mut checksum = CRC.digest();
    let mut buffer = vec![0; 256 << 10];
    while let read @ 1.. = file.read(&mut buffer)? {
        checksum.update(&buffer[..read]);
    }
    checksum.update(&[END]);
    file.write_all(&[&[END][..], &checksum.finalize().to_le_bytes()].concat())
}
