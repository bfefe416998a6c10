//! Bucket property updates.

use kv_core::bucket::{PropertyChanges, QuorumSize};

use super::*;

fn changes(all: &[(&str, &str)]) -> PropertyChanges {
    let mut changes = PropertyChanges::default();
    for (property, value) in all {
        changes.add(property, value).expect("a good change");
    }
    changes
}

#[tokio::test]
async fn a_bucket_gets_properties_of_its_own_with_a_new_epoch() {
    let (_, session) = founded().await;
    let set =
        update_bucket(&*session, "a/b", &changes(&[("r", "1"), ("w", "all"), ("sloppy", "false")])).await.unwrap();
    assert_eq!((set.r, set.w, set.pw, set.sloppy), (1.into(), QuorumSize::All, 0.into(), false));
    let view = read(&*session).await.unwrap();
    assert_eq!(view.membership().buckets.settings(b"a/b"), &set);
    assert_eq!(view.membership().buckets.settings(b"other"), &view.buckets["default"]);
    assert_eq!(view.membership().epoch.counter, 2);
    // Repeating an update changes nothing, and the next one changes only the named properties.
    update_bucket(&*session, "a/b", &changes(&[("r", "1")])).await.unwrap();
    assert_eq!(read(&*session).await.unwrap().ring.epoch.counter, 2);
    let set = update_bucket(&*session, "a/b", &changes(&[("conflict", "lww"), ("n", "2")])).await.unwrap();
    assert_eq!((set.n, set.r), (Some(2), 1.into()));
    assert_eq!(Vec::from_iter(read(&*session).await.unwrap().buckets.into_keys()), ["a/b", "default"]);
}

#[tokio::test]
async fn unsatisfiable_properties_are_refused() {
    let (_, session) = founded().await;
    for bad in [
        vec![("n", "4")],
        vec![("w", "0")],
        vec![("r", "4")],
        vec![("r", "1"), ("pr", "2")],
        vec![("n", "1"), ("w", "2")],
    ] {
        let refused = update_bucket(&*session, "b", &changes(&bad)).await;
        assert!(matches!(refused, Err(Error::Invalid { .. })), "{bad:?}: {refused:?}");
    }
    assert!(matches!(update_bucket(&*session, "", &changes(&[])).await, Err(Error::Invalid { .. })));
    update_bucket(&*session, "b", &changes(&[("n", "2")])).await.unwrap();
    let raised = update_bucket(&*session, "b", &changes(&[("n", "default")])).await;
    assert!(raised.unwrap_err().to_string().contains("cannot be raised from 2 to 3"));
}

#[test]
fn changes_are_read_as_people_write_them() {
    let mut changes = PropertyChanges::default();
    let told = |changes: &mut PropertyChanges, property, value| changes.add(property, value).unwrap_err().to_string();
    assert_eq!(
        told(&mut changes, "r", "most"),
        "invalid value 'most' for r: expected a number from 0 to 255, or one, quorum or all"
    );
    assert_eq!(told(&mut changes, "n", "0"), "invalid value '0' for n: expected a number from 1 to 255, or default");
    let unknown = told(&mut changes, "q", "1");
    assert!(unknown.starts_with("unknown bucket property 'q': expected one of n, r, w, "), "{unknown}");
    assert_eq!(changes.values(), &Default::default());
}
