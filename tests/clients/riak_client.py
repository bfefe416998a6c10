"""PyPI's riak against a node's HTTP port: python3 riak_client.py HOST PORT [CA.CRT USER SECRET]

The library is from 2016. What it takes from `collections` and Python has dropped since is put back before it is loaded, and
its TLS is given a way to make a socket that Python still has.
"""

import collections
import collections.abc
import socket
import sys

for name in collections.abc.__all__:
    setattr(collections, name, getattr(collections.abc, name))
namedtuple = collections.namedtuple
collections.namedtuple = lambda name, fields, verbose=False, **options: namedtuple(name, fields, **options)

import riak

host, port = sys.argv[1], int(sys.argv[2])
credentials = None
if len(sys.argv) > 3:
    credentials = riak.security.SecurityCreds(cacert_file=sys.argv[3], username=sys.argv[4], password=sys.argv[5])

    def connect(self):
        context = riak.transports.security.configure_ssl_context(self.credentials)
        self.sock = context.wrap_socket(socket.create_connection((self.host, self.port)), server_hostname=self.host)

    riak.transports.http.RiakHTTPSConnection.connect = connect
client = riak.RiakClient(protocol="http", host=host, http_port=port, credentials=credentials)
assert client.ping()

bucket = client.bucket("py-people")
ada = bucket.new("ada", data={"born": 1815})
ada.usermeta = {"color": "red"}
ada.add_index("born_int", 1815)
ada.store()
found = bucket.get("ada")
assert found.exists and found.data == {"born": 1815}
assert found.usermeta == {"color": "red"} and ("born_int", 1815) in found.indexes
found.data = {"born": 1815, "died": 1852}
found.store()
assert bucket.get("ada").data["died"] == 1852

bucket.new("text", encoded_data=b"\x00\xff", content_type="application/octet-stream").store()
assert bucket.get("text").encoded_data == b"\x00\xff"
bucket.new("{a}/", encoded_data=b"x", content_type="text/plain").store()
assert sorted(bucket.get_keys()) == ["ada", "text", "{a}/"]
assert sorted(key for keys in bucket.stream_keys() for key in keys) == ["ada", "text", "{a}/"]
assert "py-people" in [listed.name for listed in client.get_buckets()]
bucket.get("ada").delete()
assert not bucket.get("ada").exists
client.bucket_type("py").bucket("typed").new("ada", data=1).store()

# Two who do not know of each other, and one who decides between them.
carts = client.bucket("py-carts")
carts.set_properties({"allow_mult": True, "n_val": 3, "w": "all"})
assert carts.get_property("allow_mult") is True and carts.get_property("w") in ("all", 3)
for fruit in ("pears", "plums"):
    carts.new("mine", data=[fruit]).store()
mine = carts.get("mine")
assert sorted(sibling.data[0] for sibling in mine.siblings) == ["pears", "plums"]


def merged(found):
    both = sorted(fruit for sibling in found.siblings for fruit in sibling.data)
    found.siblings = [found.siblings[0]]
    found.data = both


carts.resolver = merged
mine = carts.get("mine")
assert mine.data == ["pears", "plums"]
mine.store()
carts.resolver = riak.resolver.default_resolver
assert len(carts.get("mine").siblings) == 1 and carts.get("mine").data == ["pears", "plums"]

if not credentials:
    for datatype in ("counter", "set", "map"):
        client.bucket_type(f"py-{datatype}s").set_properties({"datatype": datatype})
    visits = client.bucket_type("py-counters").bucket("site").new("visits")
    visits.increment(3)
    assert visits.store().value == 3
    tags = client.bucket_type("py-sets").bucket("site").get("tags")
    tags.add("a")
    tags.add("b")
    tags.store()
    tags.discard("a")
    assert tags.store().value == {"b"}
    ann = client.bucket_type("py-maps").bucket("people").new()
    ann.registers["city"].assign("Oslo")
    ann.counters["visits"].increment()
    ann.flags["new"].enable()
    assert ann.store().reload().value == {("city", "register"): "Oslo", ("visits", "counter"): 1, ("new", "flag"): True}
    assert bucket.update_counter("clicks", 2, returnvalue=True) == 2 and bucket.get_counter("clicks") == 2
client.close()
print("ok")
