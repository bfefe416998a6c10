//! Users with ACL rules, on the ports that have no Redis commands.

use kv_core::access::Right;

use super::{Locked, grants, login};

#[tokio::test]
async fn rules_cannot_be_avoided_on_another_port() {
    let locked = Locked::start().await;
    locked.add("admin", grants(&[Right::Admin], None, None)).await;
    locked.add("web", grants(&[Right::Read], None, None)).await;
    let create = format!("ACL SETUSER app on >{} %R~a* +@all", login("app").secret.0);
    locked.redis("web").await.expect(&create, "-NOPERM").await;
    let mut admin = locked.redis("admin").await;
    admin.expect(&create, "OK").await;
    admin.expect("ACL SETUSER web ~*", "-ERR user web has grants").await;

    for (method, path, status) in [
        ("GET", "/buckets/default/keys/a1", 404),
        ("GET", "/buckets/default/keys/b1", 403),
        ("PUT", "/buckets/default/keys/a1", 403),
        ("GET", "/buckets/carts/keys/a1", 403),
        ("GET", "/metrics", 403),
    ] {
        assert_eq!(locked.http("app", method, path).await.status, status, "{method} {path}");
    }
    let client = locked.client("app").await;
    client.admin().capabilities().await.unwrap();

    for (rules, status) in [("-flushall", 404), ("-get", 403), ("(+@read ~a[0-9] db=1)", 403), ("(+@read ~a1)", 404)] {
        admin.expect(&format!("ACL SETUSER app {rules}"), "OK").await;
        assert_eq!(locked.http("app", "GET", "/buckets/default/keys/a1").await.status, status, "{rules}");
    }

    for (rules, status) in [("+@all off", 401), ("on nopass", 401)] {
        admin.expect(&format!("ACL SETUSER app {rules}"), "OK").await;
        assert_eq!(locked.http("app", "GET", "/buckets/default/keys/a1").await.status, status, "{rules}");
        assert!(locked.native("app").await.is_err(), "{rules}");
    }
    client.admin().capabilities().await.unwrap_err();
}
