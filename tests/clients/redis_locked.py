"""redis-py against a locked node, as a user who may read and write keys that begin with user-: python3 redis_locked.py HOST PORT CA.CRT USER SECRET"""

import sys
import unittest

import redis

host, port, authority, user, secret = sys.argv[1:]
refused = unittest.TestCase().assertRaisesRegex

for protocol in (2, 3):

    def client(who):
        return redis.from_url(f"rediss://{who}{host}:{port}", ssl_ca_certs=authority, protocol=protocol)

    own = client(f"{user}:{secret}@")
    assert own.acl_whoami() in (user, user.encode()) and own.info()["loading"] == 0
    assert own.pipeline().set("user-py", 1).incr("user-py").execute() == [True, 2]
    with own.lock("user-lock"):
        assert all(key.startswith(b"user-") for key in own.scan_iter())
    with refused(redis.exceptions.NoPermissionError, "lacks permission: read on key 'foo'"):
        own.get("foo")
    with refused(redis.AuthenticationError, "invalid username-password"):
        client(f"{user}:wrong@").get("user-py")
    with refused(redis.AuthenticationError, "Authentication required"):
        client("").get("user-py")
print("ok")
