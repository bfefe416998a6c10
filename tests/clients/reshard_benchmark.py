"""Measures a resharding: reshard_benchmark.py BIN_DIRECTORY KEYS [saturate]

Three nodes with fsync and a memory budget of 512 MiB get KEYS strings of 100 bytes. The bucket then grows from 1 to 3
to 12 shards. Meanwhile one client per node runs transactions, and one waits in BLPOP for what they push. With
`saturate`, redis-benchmark also writes as fast as it can. Before that, a wiped node rebuilds its replica.
Each step waits until the former shards are deleted, and its longest request includes that time.
"""

import contextlib
import json
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

from archive_benchmark import peak_mib, running, write_config

NODES = 3
BUDGET_MIB = 512
PIPELINE = 2000
TAGS = 64
REMOVED = "removed the records of a former transactional bucket"


def encode(*words: bytes) -> bytes:
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def load(port: int, keys: int) -> None:
    with socket.create_connection(("127.0.0.1", port)) as link, link.makefile("rb") as replies:
        for start in range(0, keys, PIPELINE):
            numbers = range(start, min(start + PIPELINE, keys))
            link.sendall(b"".join(encode(b"SET", b"key:%012d" % number, b"%0100d" % number) for number in numbers))
            assert replies.read(5 * len(numbers)) == b"+OK\r\n" * len(numbers)


class Writer(threading.Thread):
    """Visits all shards in turn, so that it meets the pause of each."""

    def __init__(self, port: int) -> None:
        super().__init__(daemon=True)
        self.port = port
        self.count = 0
        self.longest_s = 0.0
        self.is_done = False
        self.has_finished = False

    def run(self) -> None:
        with socket.create_connection(("127.0.0.1", self.port)) as link, link.makefile("rb") as replies:
            while not self.is_done:
                counter = b"{%d}:%d" % (self.count % TAGS, self.port)
                began = time.monotonic()
                link.sendall(encode(b"MULTI") + encode(b"INCR", counter) + encode(b"EXEC"))
                lines = [replies.readline() for _ in range(4)]
                assert lines[3] == b":%d\r\n" % (self.count // TAGS + 1), lines
                pushed = time.monotonic()
                link.sendall(encode(b"RPUSH", b"jobs", b"job"))
                assert replies.readline().startswith(b":")
                self.longest_s = max(self.longest_s, pushed - began, time.monotonic() - pushed)
                self.count += 1
                time.sleep(0.002)
        self.has_finished = True


def consume(port: int, taken: list[int]) -> None:
    with socket.create_connection(("127.0.0.1", port)) as link, link.makefile("rb") as replies:
        while True:
            link.sendall(encode(b"BLPOP", b"jobs", b"0"))
            first = replies.readline()
            assert first == b"*2\r\n", first
            if [replies.readline() for _ in range(4)][3] == b"end\r\n":
                return
            taken[0] += 1


def shards(cli: list[str]) -> list[dict[str, dict[str, int]]]:
    shown = subprocess.run([*cli, "bucket", "shards", "default", "--json"], capture_output=True, check=False).stdout
    found: list[dict[str, dict[str, int]]] = json.loads(shown)["shards"] if shown else []
    return found


def await_voters(cli: list[str], voters: int) -> None:
    while [shard["group"]["voters"] for shard in shards(cli)] != [voters]:
        time.sleep(0.1)


def grow(cli: list[str], ports: list[int], log: Path) -> None:
    writers = [Writer(port) for port in ports]
    taken = [0]
    consumer = threading.Thread(target=consume, args=(ports[-1], taken), daemon=True)
    for thread in [*writers, consumer]:
        thread.start()
    for former, count in ((1, 3), (3, 12)):
        time.sleep(5)
        usual_s = max(writer.longest_s for writer in writers)
        for writer in writers:
            writer.longest_s = 0
        removals = log.read_text().count(REMOVED) + former * NODES
        began = time.monotonic()
        subprocess.run([*cli, "bucket", "set", "default", f"shards={count}"], stdout=subprocess.DEVNULL, check=True)
        took_s = time.monotonic() - began
        while log.read_text().count(REMOVED) < removals:
            time.sleep(0.1)
        deleted_s = time.monotonic() - began - took_s
        longest_s = max(writer.longest_s for writer in writers)
        print(f"to {count} shards: {took_s:.1f} s, longest request {longest_s:.2f} s (before: {usual_s:.2f} s)")
        print(f"    the former shards were deleted {deleted_s:.1f} s later")
        for writer in writers:
            writer.longest_s = 0
    for writer in writers:
        writer.is_done = True
        writer.join()
    with socket.create_connection(("127.0.0.1", ports[0])) as link:
        link.sendall(encode(b"RPUSH", b"jobs", b"end"))
        consumer.join()
    assert all(writer.has_finished for writer in writers)
    assert taken[0] == sum(writer.count for writer in writers)


def main() -> None:
    programs = Path(sys.argv[1]).resolve()
    keys = int(sys.argv[2])
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        native, resp = write_config(directory, NODES)
        commands = [
            [str(programs / "kv-server"), "--config", str(directory / f"{index}.toml")] for index in range(NODES)
        ]
        for index in range(NODES):
            with (directory / f"{index}.toml").open("a") as config:
                config.write(f"storage = {{ memory_bytes = {BUDGET_MIB << 20} }}\n")
        log = directory / "log"
        servers = [stack.enter_context(running(command, log)) for command in commands]
        cli = [str(programs / "kv-cli"), "--servers", f"127.0.0.1:{native[0]}"]
        await_voters(cli, NODES)
        subprocess.run([*cli, "cluster", "rate", "--transfer", "10GiB"], stdout=subprocess.DEVNULL, check=True)
        load(resp[0], keys)

        servers[-1].terminate()
        servers[-1].wait()
        shutil.rmtree(directory / f"data{NODES - 1}")
        await_voters(cli, NODES - 1)
        began = time.monotonic()
        servers[-1] = stack.enter_context(running([*commands[-1], "--new-disk"], log))
        await_voters(cli, NODES)
        print(f"rebuilding a wiped replica: {time.monotonic() - began:.1f} s")
        subprocess.run([*cli, "cluster", "watch"], stdout=subprocess.DEVNULL, check=False)
        print(f"peak memory before: {max(peak_mib(server.pid) for server in servers):.0f} MiB")

        if "saturate" in sys.argv:
            for port in resp:
                options = f"-p {port} -t set -r {keys} -d 100 -c 16 -P 16 -n 2000000000 -q"
                stack.enter_context(running(["redis-benchmark", *options.split()]))
        grow(cli, resp, log)
        print(f"peak memory: {max(peak_mib(server.pid) for server in servers):.0f} MiB of {BUDGET_MIB}")


if __name__ == "__main__":
    main()
