"""A minimal client for KV's native protocol, as specified in docs/reference/protocol.md.

Needs the msgpack package. To test it against a node: python3 native_client.py HOST PORT
"""

import socket
import struct
import sys
from dataclasses import dataclass
from typing import Any

import msgpack

HEADER = struct.Struct(">I")
CONTINUES = 1 << 31
HANDSHAKE_BYTES_MAX = 1024


class KvError(Exception):
    """A refusal or failure from the node. docs/reference/protocol.md says which may be retried."""

    def __init__(self, error: Any) -> None:
        super().__init__(error)
        self.name, self.fields = variant(error)


@dataclass
class Read:
    """A key's siblings, newest first, and the context that covers them."""

    values: list[bytes]
    context: bytes | None


def variant(value: Any) -> tuple[str, Any]:
    """Splits an encoded variant into its name and data."""
    return (value, None) if isinstance(value, str) else next(iter(value.items()))


class Client:
    """One connection with one request in flight. After an OSError, a write's outcome is unknown."""

    def __init__(self, host: str, port: int, bucket: bytes = b"default") -> None:
        self._socket = socket.create_connection((host, port), timeout=30)
        self._socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._input = self._socket.makefile("rb")
        self._bucket = bucket
        self._last_id = 0
        self._frame_bytes_max = HANDSHAKE_BYTES_MAX
        self._send(["kv", 1, 4, None, {"Client": ["native_client.py"]}])
        name, welcome = variant(self._receive())
        if name != "Accepted":
            self.close()
            raise KvError(welcome)
        self._frame_bytes_max = welcome[4]

    def close(self) -> None:
        self._input.close()
        self._socket.close()

    def get(self, key: bytes, **options: int | str) -> Read:
        siblings, context, _replicas = self._call({"Get": [[self._bucket, key]]}, options)
        return Read([sibling[0] for sibling in siblings], context)

    def put(self, key: bytes, value: bytes, context: bytes | None = None, **options: int | str) -> bytes:
        """Replaces the values that `context` covers, and returns the new context."""
        operation = {"Put": [[self._bucket, key], value, None, context, None, None]}
        return bytes(self._call(operation, options)[0])

    def delete(self, key: bytes, context: bytes | None = None, **options: int | str) -> None:
        self._call({"Delete": [[self._bucket, key], context]}, options)

    def _call(self, operation: dict[str, Any], options: dict[str, int | str]) -> Any:
        self._last_id += 1
        self._send([{"Call": [self._last_id, None, [operation, options]]}])
        while True:
            # After a Goodbye the node still answers what it has read, and then closes the connection.
            for name, reply in map(variant, self._receive()):
                if name == "Answer" and reply[0] == self._last_id:
                    status, result = variant(reply[2])
                    if status == "Err":
                        raise KvError(result)
                    return variant(result)[1]

    def _send(self, message: Any) -> None:
        payload = msgpack.packb(message)
        for start in range(0, len(payload), self._frame_bytes_max):
            piece = payload[start : start + self._frame_bytes_max]
            flag = CONTINUES if start + len(piece) < len(payload) else 0
            self._socket.sendall(HEADER.pack(flag | len(piece)) + piece)

    def _receive(self) -> Any:
        payload = b""
        while True:
            (header,) = HEADER.unpack(self._read(HEADER.size))
            payload += self._read(header & ~CONTINUES)
            if not header & CONTINUES:
                return msgpack.unpackb(payload)

    def _read(self, count: int) -> bytes:
        data = self._input.read(count)
        if len(data) < count:
            raise ConnectionError("the node closed the connection")
        return data


def main() -> None:
    client = Client(sys.argv[1], int(sys.argv[2]))
    client.put(b"greeting", b"hello", w="all")
    assert client.get(b"greeting", r=1).values == [b"hello"]
    assert client.get(b"missing") == Read([], None)

    # Two writes with the same context are concurrent, so both are kept until a write covers them.
    context = client.put(b"cart", b"apples")
    client.put(b"cart", b"apples, pears", context)
    client.put(b"cart", b"apples, milk", context)
    cart = client.get(b"cart")
    assert sorted(cart.values) == [b"apples, milk", b"apples, pears"]
    client.put(b"cart", b"apples, milk, pears", cart.context)
    assert client.get(b"cart").values == [b"apples, milk, pears"]
    client.delete(b"cart")
    assert client.get(b"cart").values == []

    large = bytes(range(256)) * 4096
    client.put(b"large", large)
    assert client.get(b"large").values == [large]

    try:
        client.put(b"greeting", b"never stored", w=200)
    except KvError as error:
        assert error.name == "Invalid", error
    else:
        raise AssertionError("an impossible quorum was accepted")
    client.close()
    print("ok")


if __name__ == "__main__":
    main()
