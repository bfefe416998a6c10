//! `tests/cluster/rdb.rs` compares the codec with real servers.

use kv_core::collection::{AnyContents, Contents};

use crate::fuzz::{samples, seeds};
use crate::{Encoder, Error, Item, Reader, Result, Value, Version, payload, write_file};

fn file(version: Option<Version>) -> Result<Vec<u8>> {
    let (mut encoder, mut file) = (Encoder::new(vec![], version), vec![]);
    for (database, contents) in (0..).zip(samples()) {
        encoder.key(database, "key".into(), Some(5)).collection(&|visit| visit(&contents))?;
    }
    let (body, version) = encoder.finish();
    write_file(version, &body[..], &mut file).map(|()| file)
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
    for version in [Version(15), Version(81)] {
        assert_eq!(read(&file(Some(version)).unwrap()).unwrap(), read(&file(None).unwrap()).unwrap());
        let mut unknown = vec![];
        write_file(version, &b"\x28\x01k\x01v"[..], &mut unknown).unwrap();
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
fn a_payload_cannot_exceed_its_memory_limit() {
    for value in samples().into_iter().map(Value::Collection).chain([Value::String(vec![0; 100].into())]) {
        assert!(payload::decode(&payload::encode(&value).unwrap(), 60).is_err(), "{value:?}");
    }
}
