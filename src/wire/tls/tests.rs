use std::ops::Range;
use std::time::{Duration, SystemTime};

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

/// Whether a mutual TLS handshake between the two files succeeds.
async fn interoperate(calling: &str, called: &str) -> bool {
    let ((calling, _one), (called, _other)) = (file(calling), file(called));
    let [near, far] = <[_; 2]>::from(tokio::io::duplex(1 << 16)).map(|end| Socket::Simulated(Box::new(end)));
    let (near, far) = tokio::join!(calling.connect(near, Some("shop")), accept(called.server().unwrap(), far));
    near.is_ok() && far.is_ok_and(|far| far.holder().is_some())
}

#[test]
fn node_names_are_unique_per_cluster() {
    assert_eq!(node_name(None), "node.kv.internal");
    assert_eq!(node_name(Some("shop")), "node.shop.kv.internal");
    let odd = ["Shop", "wein gut", "-a", "a-", "x1", "", "ü", "a.b", &"a".repeat(64)].map(|name| node_name(Some(name)));
    for (i, name) in odd.iter().enumerate() {
        assert!(name.starts_with("node.x") && ServerName::try_from(name.clone()).is_ok(), "{name}");
        assert!(!odd[..i].contains(name));
    }
}

#[test]
fn user_certificate_never_identifies_a_node_or_admin() {
    let authority = Authority::new(days(5)).unwrap();
    for name in ["admin", "node.shop.kv.internal", "admin.shop.kv.internal"] {
        let holder = file(&authority.issue(&Holder::user(name), days(1)).unwrap()).0.holder().unwrap();
        assert!(holder.name == name && !holder.is_admin("shop") && !holder.is_node(None));
    }
    assert!(Holder::admin("shop").is_admin("shop") && !Holder::admin("other").is_admin("shop"));
}

#[test]
fn certificate_expires_no_later_than_its_ca() {
    for (of_authority, left) in [(5, 5), (20, 10)] {
        let (tls, _file) = file(&node(&Authority::new(days(of_authority)).unwrap()));
        assert_eq!(tls.holder(), Some(Holder::node("shop", &["db1".into(), "::1".into()])));
        assert_eq!((tls.left_s().unwrap() + 3600) / 86_400, left);
    }
}

#[tokio::test]
async fn adjacent_ca_rotation_steps_interoperate() {
    let old = Authority::new(days(20)).unwrap();
    let mut new = old.successor(days(20)).unwrap();
    let between = node(&new);
    new.retire();
    let steps = [node(&old), between, node(&new)];
    for (i, calling) in steps.iter().enumerate() {
        for (j, called) in steps.iter().enumerate() {
            assert_eq!(interoperate(calling, called).await, i.abs_diff(j) < 2, "{i} calls {j}");
        }
    }
    assert!(new.has_its_key() && !Authority { key: old.key, ..new }.has_its_key());
}

#[test]
fn invalid_file_is_not_reloaded() {
    let (authority, foreign) = (Authority::new(days(20)).unwrap(), Authority::new(days(20)).unwrap());
    let (first, next) = (node(&authority), node(&authority));
    let (tls, file) = file(&first);
    tls.check_node(Some("shop")).unwrap();
    let used_after = |text: &str| {
        std::fs::write(&file, text).unwrap();
        tls.0.file.state().checked_at = Duration::ZERO;
        tls.endpoints().unwrap();
        tls.0.file.state().loaded.as_ref().unwrap().0.to_string()
    };
    let past = SystemTime::now() - 2 * DAY..SystemTime::now() - DAY;
    let named = |names: &[&str]| {
        let aliases = names.iter().map(|name| name.to_string()).collect();
        authority.issue(&Holder { name: "db1".into(), aliases }, days(1)).unwrap()
    };
    for (bad, why) in [
        (String::new(), "no certificate"),
        (next[..next.find("-----BEGIN PRIVATE").unwrap()].into(), "no key"),
        (authority.issue(&Holder::admin("shop"), days(1)).unwrap(), "and has admin.shop.kv.internal"),
        (authority.issue(&Holder::node("other", &[]), days(1)).unwrap(), "does not identify a node of this cluster"),
        (authority.issue(&Holder::node("shop", &[]), past).unwrap(), "has expired"),
        (next.replace(&authority.believed, &foreign.believed), "untrusted CA"),
        (named(&["node.shop.kv.internal"]), "needs the DNS names node.kv.internal and"),
        (named(&["node.kv.internal", "*.shop.kv.internal"]), "and has node.kv.internal, *.shop.kv.internal"),
        (node(&foreign), "changes the CA in one step"),
        (node(&foreign) + &authority.believed, "changes the CA in one step"),
    ] {
        assert_eq!(used_after(&bad), first, "{why}");
        let last_error = tls.0.file.state().last_error.clone().unwrap().to_string();
        assert!(last_error.contains(why), "{last_error}");
    }
    assert_eq!(used_after(&next), next);
    // The three rounds that replace a CA whose key is lost.
    for round in [next + &foreign.believed, node(&foreign) + &authority.believed, node(&foreign)] {
        assert_eq!(used_after(&round), round);
    }
}

#[test]
fn an_expired_ca_is_refused() {
    let authority = Authority::new(SystemTime::now() - 2 * DAY..SystemTime::now() - DAY).unwrap();
    let error = file(&node(&authority)).0.check_node(Some("shop")).unwrap_err().to_string();
    assert!(error.starts_with("the certificate of its CA has expired"), "{error}");
}

#[test]
fn an_invalid_public_certificate_is_not_reloaded() {
    let authority = Authority::new(days(20)).unwrap();
    let (first, next) = (node(&authority), node(&authority));
    let (_, file) = file(&first);
    let public = PublicCertificate::new(file.path().into());
    let used_after = |text: &str| {
        std::fs::write(&file, text).unwrap();
        public.0.state().checked_at = Duration::ZERO;
        public.check().unwrap();
        public.0.state().loaded.as_ref().unwrap().0.to_string()
    };
    assert_eq!(used_after(&first), first);
    let past = SystemTime::now() - 2 * DAY..SystemTime::now() - DAY;
    for (bad, why) in [
        (authority.believed.clone(), "no key"),
        (authority.believed.clone() + &next, "does not match"),
        (authority.issue(&Holder::node("shop", &[]), past).unwrap(), "has expired"),
        (authority.issue(&Holder::admin("shop"), days(1)).unwrap(), "serverAuth"),
    ] {
        assert_eq!(used_after(&bad), first, "{why}");
        let last_error = public.0.state().last_error.clone().unwrap().to_string();
        assert!(last_error.contains(why), "{last_error}");
    }
    assert_eq!(used_after(&next), next);
}
