//! The fuzz target. An input is read as the body of a file and of a payload, in both dialects.

use bytes::Bytes;
use kv_core::collection::stream::StreamId;
use kv_core::collection::{AnyContents, Collection, Contents, Kind, StreamContents};
use kv_module_types::bloom::{Filter, Parameters};

use crate::format::types::*;
use crate::packed::ListpackWriter;
use crate::{Encoder, Reader, Value, Version, payload};

pub fn check(input: &[u8]) {
    for version in [Version::REDIS_7_4, Version::VALKEY_9] {
        let file = [version.header().as_bytes(), input].concat();
        let mut reader = Reader::new(&file[..], 200).expect("the header is valid");
        while let Ok(Some(_)) = reader.next_item(&mut |_| Ok(())) {}

        let decoded = payload::decode(&payload::seal(input.into(), version), 1 << 20);
        if let Ok(value @ Value::Collection(contents)) = &decoded {
            contents.to_collection().expect("a decoded collection can be stored");
            let encoded = payload::encode(value).expect("a decoded value can be encoded");
            assert_eq!(payload::decode(&encoded, usize::MAX).ok().as_ref(), Some(value));
        }
    }
}

/// A collection of each type.
pub fn samples() -> Vec<AnyContents> {
    let words = Vec::from_iter([0, 1, 63, 64, 130].map(|length| Bytes::from("w".repeat(length))));
    let mut stream = StreamContents::default();
    stream.entries = (1..5).map(|i| (StreamId(i << 20, 9 - i), words[i as usize / 3..][..2].into())).collect();
    (stream.header.last_id, stream.header.entries_added) = (StreamId::MAX, 7);
    let consumer = stream.groups.push_mut(Default::default()).consumers.push_mut(Default::default());
    consumer.pending.push((StreamId(1 << 20, 8), 5, 2));
    vec![
        AnyContents::Stream(stream),
        AnyContents::hash(words.iter().map(|word| (word.clone(), word.clone(), None)).collect()),
        AnyContents::hash((0..3).map(|i| (words[i].clone(), "v".into(), (i > 0).then_some(9 << i))).collect()),
        AnyContents::Plain(Contents::SortedSet(words.iter().cloned().zip([f64::NEG_INFINITY, 0.1, 7.0]).collect())),
        AnyContents::Plain(Contents::Set(words.clone())),
        AnyContents::Plain(Contents::List(words)),
    ]
}

pub fn seeds() -> Vec<Vec<u8>> {
    let mut listpack = ListpackWriter::default();
    [1, -300, 1 << 40, 4, 5, 6].into_iter().for_each(|number| listpack.integer(number));
    let (listpack, ziplist) = (listpack.finish(), b"\x11\0\0\0\x0d\0\0\0\x02\0\0\x01a\x03\xfe\x80\xff");
    let packed = |start: &[u8], content: &[u8]| [start, &[content.len() as u8], content].concat();
    let mut bodies = vec![
        b"\0\xc3\x05\x0b\0a\xe0\x01\0".into(),
        b"\x03\x02\x01a\x031.5\xc0\x07\xfe".into(),
        b"\x07\x81abcdefgh\x02\x01\x05\x01a\0".into(),
        packed(&[HASH_ZIPMAP], b"\x01\x01a\x01\x01b?\xff"),
        packed(&[SET_INTSET], b"\x02\0\0\0\x02\0\0\0\xff\xff\x01\0"),
        packed(&[LIST_ZIPLISTS, 1], ziplist),
        packed(&[LIST_LISTPACKS, 1, 2], &listpack),
        packed(&[BITMAP, 2], b"\x01\0\0\0\0\0\0\0\0\0\0\0\x3b\x30\0\0\x01\0\0\x02\0\x01\0\x07\0\x02\0"),
        b"\x1f\x01\x02\x01a\x01b\x01c\x01d".into(),
        packed(b"\x22\0\0\0\0\0\0\0\0", &listpack),
    ];
    bodies.extend([LIST_ZIPLIST, ZSET_ZIPLIST, HASH_ZIPLIST].map(|code| packed(&[code], ziplist)));
    bodies.extend([SET_LISTPACK, ZSET_LISTPACK, HASH_LISTPACK_TTLS_RC].map(|code| packed(&[code], &listpack)));
    bodies.push(
        packed(b"\x07\x81E\xe2R8\xdf\x91,\x04\x05", b"\xa1\x61a\xd8\x4d\x42\x01\0").into_iter().chain([0]).collect(),
    );
    let mut filter = Collection::new(Kind::Bloom);
    let parameters = Parameters { capacity: 2, ..Parameters::default() };
    Filter::create(&mut filter, &parameters, usize::MAX).expect("the parameters are valid");
    let blobs = AnyContents::of(&filter, 0).into_iter().chain([AnyContents::Json("[1.0]".into())]);
    for contents in samples().into_iter().chain(blobs) {
        let mut encoder = Encoder::new(vec![], None);
        encoder.collection(&|visit| visit(&contents)).expect("writing to a vector cannot fail");
        bodies.push(encoder.finish().0);
    }
    let with_key = |body: &[u8]| [b"\xfe\x01\xfc12345678", &body[..1], b"\x01k", &body[1..]].concat();
    bodies.into_iter().flat_map(|body| [with_key(&body), body]).collect()
}
