use std::ops::Range;
use std::time::SystemTime;

use tempfile::NamedTempFile;

use super::*;

const DAY: Duration = Duration::from_secs(86_400);

fn days(days: u32) -> Range<SystemTime> {
    SystemTime::now() - DAY..SystemTime::now() + days * DAY
}

fn node(authority: &Authority) -> String {
    authority.issue(&Holder::node("shop", &["db1".into(), "::1".into()]), days(10)).unwrap()
}

fn file(text: &str) -> (Tls, NamedTempFile) {
    let file = NamedTempFile::new().unwrap();
    std::fs::write(&file, text).unwrap();
    (Tls::new(file.path()), file)
}

/// Whether who has the one file is let in by who has the other, and believes it.
async fn take_each_other(calling: &str, called: &str) -> bool {
    let ((calling, _one), (called, _other)) = (file(calling), file(called));
    let [near, far] = <[_; 2]>::from(tokio::io::duplex(1 << 16)).map(|end| Socket::Simulated(Box::new(end)));
    let (near, far) = tokio::join!(calling.connect(near, Some("shop")), called.accept(far));
    near.is_ok() && far.is_ok_and(|far| far.holder().is_some())
}

#[test]
fn each_cluster_has_a_name_of_its_own() {
    assert_eq!(node_name(None), "node.kv.internal");
    assert_eq!(node_name(Some("shop")), "node.shop.kv.internal");
    let odd = ["Shop", "wein gut", "-a", "a-", "x1", "", "ü", "a.b", &"a".repeat(64)].map(|name| node_name(Some(name)));
    for (i, name) in odd.iter().enumerate() {
        assert!(name.starts_with("node.x") && ServerName::try_from(name.clone()).is_ok(), "{name}");
        assert!(!odd[..i].contains(name));
    }
}

#[test]
fn no_name_of_a_user_makes_a_node_or_an_administrator() {
    let authority = Authority::new(days(5)).unwrap();
    for name in ["admin", "node.shop.kv.internal", "admin.shop.kv.internal"] {
        let holder = file(&authority.issue(&Holder::user(name), days(1)).unwrap()).0.holder().unwrap();
        assert!(holder.name == name && !holder.is_admin("shop") && !holder.is_node(None));
    }
    assert!(Holder::admin("shop").is_admin("shop") && !Holder::admin("other").is_admin("shop"));
}

#[test]
fn a_certificate_ends_with_its_authority_at_the_latest() {
    for (of_authority, left) in [(5, 5), (20, 10)] {
        let (tls, _file) = file(&node(&Authority::new(days(of_authority)).unwrap()));
        assert_eq!(tls.holder(), Some(Holder::node("shop", &["db1".into(), "::1".into()])));
        assert_eq!((tls.left_s().unwrap() + 3600) / 86_400, left);
    }
}

#[tokio::test]
async fn each_step_to_another_authority_goes_with_the_one_before() {
    let old = Authority::new(days(20)).unwrap();
    let mut new = old.successor(days(20)).unwrap();
    let between = node(&new);
    new.retire();
    let steps = [node(&old), between, node(&new)];
    for (i, calling) in steps.iter().enumerate() {
        for (j, called) in steps.iter().enumerate() {
            assert_eq!(take_each_other(calling, called).await, i.abs_diff(j) < 2, "{i} calls {j}");
        }
    }
    assert!(new.has_its_key() && !Authority { key: old.key, ..new }.has_its_key());
}

#[test]
fn a_file_that_a_node_cannot_use_changes_nothing() {
    let (authority, foreign) = (Authority::new(days(20)).unwrap(), Authority::new(days(20)).unwrap());
    let (first, next) = (node(&authority), node(&authority));
    let (tls, file) = file(&first);
    tls.check_node(Some("shop")).unwrap();
    let used_after = |text: &str| {
        std::fs::write(&file, text).unwrap();
        tls.known().looked = Duration::ZERO;
        tls.sides().unwrap().text.clone()
    };
    let past = SystemTime::now() - 2 * DAY..SystemTime::now() - DAY;
    for (bad, why) in [
        (String::new(), "no certificate"),
        (next[..next.find("-----BEGIN PRIVATE").unwrap()].into(), "no key"),
        (authority.issue(&Holder::admin("shop"), days(1)).unwrap(), "none for a node"),
        (authority.issue(&Holder::node("other", &[]), days(1)).unwrap(), "not that of a node of this cluster"),
        (authority.issue(&Holder::node("shop", &[]), past).unwrap(), "has expired"),
        (next.replace(&authority.believed, &foreign.believed), "not believed"),
    ] {
        assert_eq!(used_after(&bad), first, "{why}");
        let complaint = tls.known().complaint.clone().unwrap().to_string();
        assert!(complaint.contains(why), "{complaint}");
    }
    assert_eq!(used_after(&next), next);
}
