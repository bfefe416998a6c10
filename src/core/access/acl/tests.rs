use super::*;
use crate::access::{Need, Privileges, Right, RuleScope, UserChange, Users};
use crate::database::DatabaseZero;
use crate::msgpack;

fn parser() -> Parser {
    Parser {
        hash: |password| Digest(format!("{password:0>64}")),
        is_known: |name| {
            let known = "get exists monitor select @read @dangerous @connection config config|get config|help";
            known.split(' ').any(|one| one == name)
        },
        starts_with_all_channels: false,
        configured: Passwords::Any,
    }
}

fn parse(line: &str) -> Result<AclUser, String> {
    parser().definition(&Vec::from_iter(line.split(' '))).map(|(_, user)| user)
}

#[test]
fn a_line_and_the_stored_form_define_the_same_user_again() {
    for rules in [
        "u",
        "u on >a >b <a %R~x* %W~y* &c* +@read -config +config|get",
        "u nopass %R~* ~a* %W~* &* +@all",
        "app:1 ~exact ~*:[a-c]? &a\\* +select|1 db=3,1 (+get %R~b resetdbs) () (~* &* +@all)",
    ] {
        let user = parse(rules).unwrap();
        assert_eq!(parse(parser().line("u", &user).strip_prefix("user ").unwrap()).as_ref(), Ok(&user));
        assert_eq!(msgpack::decode::<AclUser>(&msgpack::encode(&user)).unwrap(), user);
    }
}

#[test]
fn release_0_1_7_reads_its_own_rules_and_allows_nothing_for_others() {
    let encoded = |line| msgpack::encode(&parse(line).unwrap().permissions);
    let released = (false, [("get", true)], [("a", (true, false))], ["c"]);
    assert_eq!(encoded("u +get %R~a* &c*"), msgpack::encode(&released));
    for line in ["u +@all ~a", "u +@all ~* &a?*", "u +@all ~* db=1", "u +@all ~* (+get)"] {
        // An array of five fields, of which the first is false and the next three are empty.
        assert!(encoded(line).starts_with(&[0x95, 0xc2, 0x90, 0x90, 0x90]), "{line}");
    }
}

#[test]
fn a_refusal_names_the_rule_unless_it_may_be_a_password() {
    for rule in ["%~a*", "%RR~a", "-select|0", "+config|x", "+config|get|x", "+select|", "(+get", "(on)", "-é"] {
        assert!(parse(&format!("u {rule}")).unwrap_err().contains(&rule.escape_debug().to_string()), "{rule}");
    }
    for line in
        ["u secret", "u <secret", "u #secret", ">secret on", "u ésecret", "u >secret\u{fffd}", "u (+get >secret)"]
    {
        assert!(!parse(line).unwrap_err().contains("secret"), "{line}");
    }
    for rule in ["db=", "db=1,", "db=-1", "db=x", "db=2147483648"] {
        assert!(parse(&format!("u {rule}")).is_err(), "{rule}");
    }
}

fn meets(rules: &str, scope: RuleScope, need: Need) -> bool {
    Privileges::Rules(&parse(&format!("u {rules}")).unwrap().permissions, scope).meet(need, || DatabaseZero::Db0)
}

#[test]
fn other_ports_need_the_commands_that_could_do_the_same() {
    let scope = RuleScope { is_command_authorized: false, covers_cluster: false };
    let read = Need::Key(Right::Read, b"db1", b"x1");
    for rules in ["%R~x* +@all", "~x? +@read", "~x1 +@all -@dangerous db=1", "(~x1 +@read)"] {
        assert!(meets(rules, scope, read), "{rules}");
    }
    for rules in ["%W~x* +@all", "~* +@all -get", "~* +get", "~* +@all db=0", "~x* (+@all)", "~x +@all"] {
        assert!(!meets(rules, scope, read), "{rules}");
    }
    assert!(!meets("~* +@read", scope, Need::Key(Right::Write, b"db1", b"x1")));

    let whole = RuleScope { covers_cluster: true, ..scope };
    for need in [Need::Key(Right::Read, b"carts", b"x1"), Need::All(Right::Admin)] {
        assert!(meets("~* +@all -select", whole, need), "{need}");
        assert!(!meets("~* +@all", scope, need) && !meets("~* +@all db=1", whole, need), "{need}");
    }
    assert!(!meets("~x* +@all", whole, Need::All(Right::Admin)));
    assert!(!meets("~* +@all -@dangerous", whole, Need::Progress));
}

#[test]
fn an_authorized_command_reveals_no_other_key() {
    let scope = RuleScope { is_command_authorized: true, covers_cluster: false };
    let rules = "%W~w* ~a* +@all db=0 (+exists ~e*) (+get ~g*)";
    assert!(meets(rules, scope, Need::Key(Right::Read, b"db0", b"w1")));
    assert!(meets(rules, scope, Need::SeeValue(b"db0", b"a1")));
    assert!(meets(rules, scope, Need::SeeName(b"db0", b"g1")));
    assert!(meets(rules, scope, Need::Cache(b"db0", b"e1")));
    for need in [
        Need::Cache(b"db0", b"w1"),
        Need::SeeName(b"db0", b"e1"),
        Need::SeeName(b"db0", b"w1"),
        Need::SeeName(b"db1", b"a1"),
        Need::SeeValue(b"db0", b"e1"),
        Need::SeeAllValues,
        Need::SeeChannel(b"a"),
    ] {
        assert!(!meets(rules, scope, need), "{need}");
    }
    assert!(!meets("~* +@all db=0", scope, Need::Listing(b"db1", b"")));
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
