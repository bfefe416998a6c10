//! `rmp_serde` is the oracle: its writer produces the input, and its reader must agree on damaged input.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::collection::{btree_map, vec};
use proptest::prelude::*;
use proptest::sample::Index;
use serde::{Deserialize, Serialize};

use super::{array_or_map, decode, decode_prefix};

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Empty;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
struct Wrapper(u16);

/// Has a variant for each type of serde's data model that messages use.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
enum Value {
    Unit,
    Units((), Empty),
    Unsigned(u8, Wrapper, u32, u64, u128),
    Signed(i8, i16, i32, i64, i128),
    Other(bool, char, i32),
    Text(String),
    Blob(Bytes),
    Optional(Option<Box<Value>>),
    List(Vec<Value>),
    Map(BTreeMap<String, Value>),
    Record { first: Box<Value>, second: [u8; 2] },
}

fn values() -> impl Strategy<Value = Value> {
    // The shift reaches every width of integer encoding.
    let bits = || (any::<i128>(), 0..128).prop_map(|(bits, shift)| bits >> shift);
    let length = || prop_oneof![9 => 0..300usize, 1 => 65_530..65_540usize];
    let leaves = prop_oneof![
        Just(Value::Unit),
        Just(Value::Units((), Empty)),
        bits().prop_map(|n| Value::Unsigned(n as u8, Wrapper(n as u16), n as u32, n as u64, n as u128)),
        bits().prop_map(|n| Value::Signed(n as i8, n as i16, n as i32, n as i64, n)),
        any::<(bool, char, i32)>().prop_map(|(flag, letter, number)| Value::Other(flag, letter, number)),
        length().prop_map(|length| Value::Text("é".repeat(length / 2))),
        length().prop_map(|length| Value::Blob(vec![0xff; length].into())),
    ];
    leaves.prop_recursive(3, 40, 20, |inner| {
        prop_oneof![
            proptest::option::of(inner.clone().prop_map(Box::new)).prop_map(Value::Optional),
            vec(inner.clone(), 0..20).prop_map(Value::List),
            btree_map("[a-z]{0,3}", inner.clone(), 0..20).prop_map(Value::Map),
            (inner, any::<[u8; 2]>()).prop_map(|(first, second)| Value::Record { first: Box::new(first), second }),
        ]
    })
}

proptest! {
    #[test]
    fn reads_what_the_writer_wrote(value in values(), cut: Index) {
        let mut bytes = rmp_serde::to_vec(&value).unwrap();
        prop_assert!(decode::<Value>(&bytes[..cut.index(bytes.len())]).is_err());
        bytes.push(7);
        let mut rest = &bytes[..];
        prop_assert_eq!(decode_prefix::<Value>(&mut rest).unwrap(), value);
        prop_assert_eq!(rest, [7]);
    }

    #[test]
    fn damaged_input_is_refused_or_read_as_the_oracle_reads_it(value in values(), at: Index, byte: u8) {
        let mut bytes = rmp_serde::to_vec(&value).unwrap();
        *at.get_mut(&mut bytes) = byte;
        if let Ok(read) = decode::<Value>(&bytes) {
            prop_assert_eq!(read, rmp_serde::from_slice::<Value>(&bytes).unwrap());
        }
    }
}

#[test]
fn floats_and_long_arrays_are_read() {
    let value = (1.5f32, -0.1f64, vec![1u8; 70_000]);
    assert_eq!(decode::<(f32, f64, Vec<u8>)>(&rmp_serde::to_vec(&value).unwrap()).unwrap(), value);
}

#[test]
fn a_struct_may_lack_its_last_fields_if_they_have_defaults_but_may_not_have_more() {
    #[derive(PartialEq, Debug, Deserialize)]
    struct Grown(u8, #[serde(default)] u8);
    assert_eq!(decode::<Grown>(&[0x91, 1]).unwrap(), Grown(1, 0));
    assert!(decode::<Grown>(&[0x90]).is_err());
    assert!(decode::<Grown>(&[0x93, 1, 2, 3]).is_err());
}

#[test]
fn only_a_marked_struct_may_be_a_map() {
    #[derive(PartialEq, Debug, Serialize, Deserialize)]
    struct Inner {
        number: u8,
    }
    #[derive(PartialEq, Debug, Deserialize)]
    struct Marked(#[serde(deserialize_with = "array_or_map")] Inner);
    let inner = Inner { number: 1 };
    let (array, map) = (rmp_serde::to_vec(&inner).unwrap(), rmp_serde::to_vec_named(&inner).unwrap());
    assert_eq!((&decode::<Marked>(&array).unwrap().0, &decode::<Marked>(&map).unwrap().0), (&inner, &inner));
    assert!(decode::<Inner>(&map).is_err());
}

#[test]
fn an_error_quotes_no_string_of_the_input() {
    let input = super::encode("sess:secret");
    for error in [decode::<Value>(&input).unwrap_err(), decode::<u8>(&input).unwrap_err()] {
        assert!(!error.to_string().contains("secret"), "{error}");
    }
}

#[test]
fn deep_nesting_is_refused() {
    let error = decode::<serde::de::IgnoredAny>(&[0x91; 100_000]).unwrap_err();
    assert_eq!(error.to_string(), "values are nested too deeply");
}
