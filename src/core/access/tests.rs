use bytes::Bytes;
use proptest::prelude::*;

use super::*;

fn grant(right: Right, bucket: Option<&str>, prefix: Option<&str>) -> Grant {
    let name = |name: &str| Bytes::from(name.to_string());
    Grant { scope: Scope { bucket: bucket.map(name), prefix: prefix.map(name) }, right }
}

fn web(changes: &[UserChange]) -> Result<Users, BadChange> {
    changes.iter().try_fold(Users::default(), |users, change| users.changed("web", change))
}

fn any_grant() -> impl Strategy<Value = Grant> {
    let parts = (0..2usize, prop::option::of("[xy]"), prop::option::of("[ab]{1,3}"));
    parts.prop_map(|(right, bucket, prefix)| grant(Right::ALL[right], bucket.as_deref(), prefix.as_deref()))
}

#[test]
fn both_secrets_are_valid_until_the_older_is_retired() {
    use UserChange::{Add, Remove, Retire, Rotate};
    let secrets = ["old", "new"].map(|text| Digest(text.into()));
    let life = [Add(Some(secrets[0].clone())), Rotate(secrets[1].clone()), Retire, Remove, Add(None)];
    let (wrong, revoked) = (|| Some(Denied::WrongSecret), || Some(Denied::Revoked));
    let told = [
        [wrong(), wrong()],
        [None, wrong()],
        [None, None],
        [revoked(), None],
        [revoked(), revoked()],
        [revoked(), revoked()],
    ];
    for (steps, told) in told.into_iter().enumerate() {
        let users = web(&life[..steps]).unwrap();
        assert_eq!(secrets.each_ref().map(|secret| users.grants("web", Some(secret)).err()), told, "after {steps}");
        assert_eq!(users.version, steps as u64);
    }
    assert_eq!(web(&life[..4]).unwrap().grants("web", None), Err(Denied::NoUser("web".into())));
    assert_eq!(web(&life[..1]).unwrap().changed("web", &Retire), Err(BadChange::OneSecret));
    assert_eq!(web(&life[..2]).unwrap().changed("web", &life[1]), Err(BadChange::TwoSecrets));
}

#[test]
fn misleading_changes_are_rejected() {
    let carts = grant(Right::Read, Some("carts"), None);
    let users = web(&[UserChange::Add(None), UserChange::Grant(vec![carts.clone()])]).unwrap();
    for (change, bad) in [
        (UserChange::Add(None), BadChange::Exists),
        (UserChange::Grant(vec![grant(Right::Write, Some("carts"), Some(""))]), BadChange::Empty),
        (UserChange::Grant(vec![grant(Right::Watch, Some("carts"), None)]), BadChange::Narrow),
        (UserChange::Grant(vec![grant(Right::Admin, Some("carts"), Some("a"))]), BadChange::Narrow),
        (UserChange::Revoke(vec![grant(Right::Read, Some("crats"), None)]), BadChange::NotGranted),
        (UserChange::Revoke(vec![grant(Right::Read, Some("carts"), Some("a"))]), BadChange::Wider(carts)),
    ] {
        assert_eq!(users.clone().changed("web", &change), Err(bad));
    }
    for name in ["", "a:b", "a b", "-a", "../a", "a\n", &"0".repeat(64)] {
        assert!(!is_name(name), "{name}");
    }
}

#[test]
fn a_bucket_admin_is_not_a_cluster_admin() {
    let grants = Grants(vec![grant(Right::Admin, Some("carts"), None), grant(Right::Admin, Some("default"), None)]);
    assert!(grants.meet(Need::to_configure(b"carts")));
    for need in [Need::to_configure(b"default"), Need::to_configure(b"cart"), Need::All(Right::Admin), Need::Progress] {
        assert!(!grants.meet(need) && Grants::all().meet(need), "{need}");
    }
}

proptest! {
    #[test]
    fn readable_prefixes_cover_each_readable_key_once(
        grants in prop::collection::vec(any_grant(), 0..6), prefix in "[ab]{0,2}", name in "[ab]{1,4}",
    ) {
        let grants = Grants(grants);
        let readable = grants.readable(b"x", prefix.as_bytes());
        let is_wanted = name.starts_with(&prefix) && grants.meet(Need::Key(Right::Read, b"x", name.as_bytes()));
        let found = readable.iter().filter(|prefix| name.as_bytes().starts_with(prefix)).count();
        prop_assert_eq!(found, usize::from(is_wanted));
        prop_assert!(readable.is_sorted());
    }

    #[test]
    fn a_revoke_takes_exactly_what_it_names(
        had in prop::collection::vec(any_grant(), 1..6), revoked in any_grant(), name in "[ab]{1,4}",
    ) {
        let changes = [UserChange::Add(None), UserChange::Grant(had.clone()), UserChange::Revoke(vec![revoked.clone()])];
        let Ok(users) = web(&changes) else { return Ok(()) };
        let need = Need::Key(Right::Read, b"x", name.as_bytes());
        prop_assert_eq!(users.by_name["web"].grants.meet(need), Grants(had).meet(need) && !Grants(vec![revoked]).meet(need));
    }
}

#[test]
fn a_restore_does_not_bring_back_a_revoked_secret() {
    let secret = Digest("old".into());
    let backup = web(&[UserChange::Add(Some(secret.clone()))]).unwrap();
    let removed = backup.clone().changed("web", &UserChange::Remove).unwrap();
    assert_eq!(removed.clone().with_restored(&backup, false), removed);
    assert!(removed.clone().with_restored(&backup, true).grants("web", Some(&secret)).is_ok());
    assert_eq!(Users::default().with_restored(&removed, false).grants("web", Some(&secret)), Err(Denied::Revoked));
}
