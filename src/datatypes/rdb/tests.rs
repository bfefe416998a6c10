//! `tests/cluster/rdb.rs` compares the codec with real servers.

use kv_core::collection::stream::StreamId;
use kv_core::collection::{AnyContents, Contents, StreamContents};

use crate::fuzz::{samples, seeds};
use crate::{BLANK_HEADER, Encoder, Error, Item, Reader, Result, Value, Version, finish_file, payload};

fn file_with(body: &[u8], version: Version) -> Vec<u8> {
    let mut file = [&BLANK_HEADER, body].concat();
    finish_file(version, std::io::Cursor::new(&mut file)).unwrap();
    file
}

fn file(version: Option<Version>) -> Result<Vec<u8>> {
    let mut encoder = Encoder::new(vec![], version);
    for (database, contents) in (0..).zip(samples()) {
        encoder.key(database, "key".into(), Some(5)).collection(&|visit| visit(&contents))?;
    }
    let (body, version) = encoder.finish();
    Ok(file_with(&body, version))
}

fn read(file: &[u8]) -> Result<Vec<Item>> {
    let mut reader = Reader::new(file, usize::MAX)?;
    std::iter::from_fn(|| reader.next_item(&mut |_| Ok(())).transpose()).collect()
}

#[test]
fn both_dialects_round_trip() {
    let item = |(database, value)| Item::Key { database, name: "key".into(), expires_ms: Some(5), value };
    let items = Vec::from_iter((0..).zip(samples().into_iter().map(Value::Collection)).map(item));
    for (version, header) in [(None, b"REDIS0012"), (Some(Version::VALKEY_9), b"VALKEY080")] {
        let file = file(version).unwrap();
        assert_eq!((&file[..9], &read(&file).unwrap()), (&header[..], &items));
    }
    assert!(matches!(file(Some(Version::REDIS_7)), Err(Error::NeedsNewerVersion(..))));
}

#[test]
fn a_newer_version_is_read_unless_it_has_a_new_type() {
    for version in [Version(18), Version(82)] {
        assert_eq!(read(&file(Some(version)).unwrap()).unwrap(), read(&file(None).unwrap()).unwrap());
        let unknown = file_with(b"\x28\x01k\x01v", version);
        assert!(matches!(read(&unknown), Err(Error::Unknown(_))));
    }
}

#[test]
fn every_truncation_and_flipped_bit_is_an_error() {
    let file = file(None).unwrap();
    for offset in 0..file.len() {
        assert!(matches!(read(&file[..offset]), Err(Error::Truncated)), "cut at {offset}");
        for bit in 0..8 {
            let mut damaged = file.clone();
            damaged[offset] ^= 1 << bit;
            assert!(read(&damaged).is_err(), "bit {bit} at {offset}");
        }
    }
    assert!(matches!(read(&[&file[..], b"*1\r\n$4\r\nPING\r\n"].concat()), Err(Error::TrailingData)));
    assert!(read(&[&file[..], &[b'a'; 40]].concat()).is_ok());
}

#[test]
fn the_encodings_of_old_servers_are_decoded() {
    let decode = |body: Vec<u8>| payload::decode(&payload::seal(body, Version(6)), 1 << 20).unwrap();
    let plain = |contents| Value::Collection(AnyContents::Plain(contents));
    let expected = [
        Value::String("a".repeat(11).into()),
        plain(Contents::SortedSet(vec![("a".into(), 1.5), ("7".into(), f64::INFINITY)])),
        Value::Unsupported("the module type YWJjZGVmZ".into()),
        plain(Contents::Hash(vec![("a".into(), "b".into())])),
        plain(Contents::Set(vec!["-1".into(), "1".into()])),
        plain(Contents::List(vec!["a".into(), "-128".into()])),
    ];
    assert_eq!(Vec::from_iter(seeds().into_iter().skip(1).step_by(2).map(decode))[..expected.len()], expected);
}

#[test]
fn the_payloads_of_all_released_versions_are_accepted() {
    for (version, is_known) in [(15, true), (17, true), (18, false), (81, true), (82, false)] {
        let decoded = payload::decode(&payload::seal(b"\0\x01a".into(), Version(version)), 100);
        assert_eq!(decoded.is_ok(), is_known, "{version}");
    }
}

#[test]
fn back_lengths_suit_the_server_that_wrote_the_first_file() {
    let mut stream = StreamContents::default();
    stream.header.last_id = StreamId(1, 0);
    stream.entries.push((StreamId(1, 0), vec!["f".into(), vec![b'x'; 16_378].into()]));
    let stream = AnyContents::Stream(stream);
    for (first, header, back_length) in [
        (&b"REDIS0009\xfe"[..], "REDIS0010", &b"x\0\xff\xff"[..]),
        (b"REDIS0013\xfa\x09redis-ver\x058.6.0", "REDIS0010", b"x\0\xff\xff"),
        (b"REDIS0015\xfa\x09redis-ver\x068.10.0", "REDIS0014", b"x\x7f\xff"),
        (b"REDIS0017\xfa\x09redis-ver\x068.12.2", "REDIS0010", b"x\0\xff\xff"),
        (b"VALKEY080\xfa\x0avalkey-ver\x059.0.3", "VALKEY080", b"x\0\xff\xff"),
        (b"VALKEY080\xfa\x0avalkey-ver\x059.1.2", "VALKEY080", b"x\x7f\xff"),
        (b"VALKEY080\xfa\x0avalkey-ver\x069.1.10", "VALKEY080", b"x\0\xff\xff"),
    ] {
        let mut encoder = Encoder::for_server(vec![], Version::of_writer(first));
        encoder.collection(&|visit| visit(&stream)).unwrap();
        let (body, version) = encoder.finish();
        assert_eq!(version.header(), header);
        assert!(body.windows(back_length.len()).any(|bytes| bytes == back_length), "{}", first.escape_ascii());
    }
}

#[test]
fn a_group_of_an_old_file_counts_its_entries_at_the_ends_of_the_stream() {
    let Some(AnyContents::Stream(mut stream)) = samples().into_iter().next() else { unreachable!() };
    let first = stream.entries[0].0;
    let second = stream.entries[1].0;
    for (last_id, expected) in [(StreamId::MIN, Some(0)), (first, Some(1)), (second, None), (StreamId::MAX, Some(4))] {
        stream.groups[0].last_id = last_id;
        let mut encoder = Encoder::new(vec![], Some(Version::REDIS_5));
        encoder.collection(&|visit| visit(&AnyContents::Stream(stream.clone()))).unwrap();
        let decoded = payload::decode(&payload::seal(encoder.finish().0, Version::REDIS_5), 1 << 20).unwrap();
        let Value::Collection(AnyContents::Stream(decoded)) = decoded else { unreachable!() };
        assert_eq!(decoded.groups[0].entries_read, expected, "{last_id:?}");
    }
}

#[test]
fn a_payload_cannot_exceed_its_memory_limit() {
    for value in samples().into_iter().map(Value::Collection).chain([Value::String(vec![0; 100].into())]) {
        assert!(payload::decode(&payload::encode(&value).unwrap(), 60).is_err(), "{value:?}");
    }
}
