"""Measures `kv-cli restore --replace`: rewind_benchmark.py BIN_DIRECTORY NODES [KEYS [RUNS]]

A transactional bucket has KEYS values of 400 bytes. Each run takes a backup, checks it, damages 1,000 keys, and rewinds
the whole cluster. The keys that the rewind wrote are counted independently, from the write times in an export.
"""

import contextlib
import json
import os
import random
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

from archive_benchmark import running, write_config

BATCH = 500
CHANGED = 600
DELETED = 400


def send(link: socket.socket, *words: bytes) -> None:
    link.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words))
    reply = link.recv(4096)
    assert reply[:1] in b"+:" and reply.endswith(b"\r\n"), reply


def name(number: int) -> bytes:
    return b"key:%08d" % number


def set_random(link: socket.socket, numbers: Sequence[int]) -> None:
    send(link, b"MSET", *(word for number in numbers for word in (name(number), random.randbytes(200).hex().encode())))


def timed(command: list[str]) -> tuple[float, float]:
    """Returns the seconds and the peak memory in MiB."""
    began = time.monotonic()
    process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    _, status, usage = os.wait4(process.pid, 0)
    assert status == 0, command
    return time.monotonic() - began, usage.ru_maxrss / 1024


def written_since(cli: list[str], since_ms: float) -> set[bytes]:
    with subprocess.Popen([*cli, "export"], stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as export:
        entries = map(json.loads, export.stdout or [])
        keys = {entry["key"].encode() for entry in entries if entry["values"][0]["written_ms"] >= since_ms}
    assert export.returncode == 0
    return keys


def measure(cli: list[str], link: socket.socket, place: Path, keys: int) -> dict[str, float]:
    backup_s, _ = timed([*cli, "backup", str(place)])
    check_s, _ = timed([*cli, "restore", str(place), "--check"])
    damaged = random.sample(range(keys), CHANGED + DELETED)
    set_random(link, damaged[:CHANGED])
    send(link, b"DEL", *map(name, damaged[CHANGED:]))
    began_ms = 1000 * time.time()
    rewind_s, peak_mib = timed([*cli, "restore", str(place), "--replace", "--yes"])
    written = written_since(cli, began_ms)
    assert written == set(map(name, damaged)), len(written)
    shutil.rmtree(place)
    return {
        "backup s": backup_s,
        "check s": check_s,
        "rewind s": rewind_s,
        "rewind / (backup + check)": rewind_s / (backup_s + check_s),
        "rewind peak MiB": peak_mib,
        "keys written": len(written),
    }


def main() -> None:
    programs = Path(sys.argv[1]).resolve()
    nodes = int(sys.argv[2])
    keys = int(sys.argv[3]) if len(sys.argv) > 3 else 3_000_000
    runs = int(sys.argv[4]) if len(sys.argv) > 4 else 3
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        native, resp = write_config(directory, nodes)
        for index in range(nodes):
            stack.enter_context(running([str(programs / "kv-server"), "--config", str(directory / f"{index}.toml")]))
        cli = [str(programs / "kv-cli"), "--servers", f"127.0.0.1:{native[0]}"]
        while subprocess.run([*cli, "write", "probe", "1"], capture_output=True, check=False).returncode != 0:
            time.sleep(0.5)
        link = stack.enter_context(socket.create_connection(("127.0.0.1", resp[0])))
        for first in range(0, keys, BATCH):
            set_random(link, range(first, min(keys, first + BATCH)))
        results = [measure(cli, link, directory / "backup", keys) for _ in range(runs)]
    for figure in results[0]:
        values = [result[figure] for result in results]
        print(f"{figure}: {statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})")


if __name__ == "__main__":
    main()
