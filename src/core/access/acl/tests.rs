use super::*;
use crate::access::{UserChange, Users};

fn parser() -> Parser {
    Parser {
        hash: |password| Digest(format!("{password:0>64}")),
        is_known: |name| ["get", "select", "@read", "config", "config|get", "config|help"].contains(&name),
        starts_with_all_channels: false,
        configured: Passwords::Any,
    }
}

fn parse(line: &str) -> Result<AclUser, String> {
    parser().definition(&Vec::from_iter(line.split(' '))).map(|(_, user)| user)
}

#[test]
fn a_line_defines_the_same_user_again() {
    for rules in ["u", "u on >a >b <a %R~x* %W~y* &c* +@read -config +config|get", "u nopass %R~* ~a* %W~* &* +@all"] {
        let user = parse(rules).unwrap();
        assert_eq!(parse(parser().line("u", &user).strip_prefix("user ").unwrap()), Ok(user));
    }
}

#[test]
fn a_refusal_names_the_rule_unless_it_may_be_a_password() {
    for rule in ["~exact", "~a?*", "~*a", "~[ab]*", "~a\\*", "&exact", "%~a*", "+select|0", "+config|x", "(+get)", "-é"]
    {
        assert!(parse(&format!("u {rule}")).unwrap_err().contains(&rule.escape_debug().to_string()), "{rule}");
    }
    for line in ["u secret", "u <secret", "u #secret", ">secret on", "u ésecret", "u >secret\u{fffd}"] {
        assert!(!parse(line).unwrap_err().contains("secret"), "{line}");
    }
}

#[test]
fn other_apis_admit_only_a_user_without_rules_on_commands() {
    let secret = (parser().hash)("a");
    let grants = |line| parse(line).unwrap().grants_outside_redis("u", Some(&secret));
    for line in ["u off >a ~* +@all", "u on >a ~* +@all -get", "u on >a ~* +get", "u on nopass ~* +@all"] {
        assert!(grants(line).is_err(), "{line}");
    }
    let grants = grants("u on >a %R~x* +@all").unwrap();
    let meets = |need| within_databases(need, DatabaseZero::Default) && grants.meet(need);
    assert!(meets(Need::Key(Right::Read, b"db1", b"x1")));
    assert!(!meets(Need::Key(Right::Write, b"db1", b"x1")));
    assert!(!meets(Need::Key(Right::Read, b"db1", b"y")));
    assert!(!meets(Need::Key(Right::Read, b"dbs", b"x1")));
}

#[test]
fn rules_are_restored_and_removed_with_their_user() {
    let mut backup = Users::default();
    backup.set_acl_user("u", AclUser { source: Some(NodeId(1)), ..parse("u on >a ~* +get").unwrap() });
    // This is all that release 0.1.6 sees of the user.
    assert_eq!(backup.by_name["u"], Default::default());
    let restored = Users::default().with_restored(&backup, false);
    assert!(restored.has_same_user("u", &backup));
    assert_eq!(restored.acl_users()["u"].source, None);

    let plain = Users::default().changed("u", &UserChange::Add(None)).unwrap();
    assert!(!plain.clone().with_restored(&backup, false).has_same_user("u", &backup));
    assert!(restored.clone().with_restored(&plain, true).acl_users().is_empty());
    assert!(restored.changed("u", &UserChange::Remove).unwrap().acl_users().is_empty());
}
