"""Measures the cost of `kv-cli backup --follow`: archive_benchmark.py BIN_DIRECTORY NODES [SECONDS [PAIRS]]

Fifty connections together send 10,000 SETs per second, of 100 random bytes to 100,000 keys, with fsync. Runs with and
without an archiver alternate, each on new nodes. After a run with one, it is stopped for a while under the same load.
"""

import contextlib
import json
import os
import random
import select
import signal
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

RATE = 10_000
CONNECTIONS = 50
KEYS = 100_000
STALL_S = 10
OK = b"+OK\r\n"


def free_ports(count: int) -> list[int]:
    with contextlib.ExitStack() as stack:
        return [stack.enter_context(socket.create_server(("127.0.0.1", 0))).getsockname()[1] for _ in range(count)]


@contextlib.contextmanager
def running(command: list[str], log: Path = Path(os.devnull)) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("a") as file:
        process = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=file)
    try:
        yield process
    finally:
        process.kill()
        process.wait()


def cpu_s(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().split()
    return (int(fields[13]) + int(fields[14])) / os.sysconf("SC_CLK_TCK")


def peak_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024


def write_config(directory: Path, nodes: int) -> tuple[list[int], list[int]]:
    ports = free_ports(2 * nodes)
    native = ports[:nodes]
    resp = ports[nodes:]
    members = ", ".join(f'{{ id = {index + 1}, address = "127.0.0.1:{port}" }}' for index, port in enumerate(native))
    (directory / "cluster.toml").write_text(
        f'name = "bench"\nreplication = {nodes}\nnodes = [{members}]\ncoordination = {{ bootstrap = true }}\n'
        "buckets.default = { transactions = true }\n"
    )
    for index in range(nodes):
        (directory / f"{index}.toml").write_text(
            f'cluster = "cluster.toml"\nid = {index + 1}\nlisten = "127.0.0.1:{native[index]}"\n'
            f'data_dir = "data{index}"\nresp = {{ listen = "127.0.0.1:{resp[index]}" }}\n'
        )
    return native, resp


def send_writes(links: list[socket.socket], seconds: float) -> float:
    """Returns the 99th percentile of the latency in milliseconds. A late write counts from when it was due."""
    due: dict[socket.socket, list[float]] = {link: [] for link in links}
    latencies: list[float] = []
    total = int(seconds * RATE)
    began = time.monotonic()
    sent = 0
    while len(latencies) < total:
        while sent < min(total, (time.monotonic() - began) * RATE):
            link = links[sent % len(links)]
            key = b"key:%06d" % random.randrange(KEYS)
            link.sendall(b"*3\r\n$3\r\nSET\r\n$10\r\n%s\r\n$100\r\n%s\r\n" % (key, random.randbytes(100)))
            due[link].append(began + sent / RATE)
            sent += 1
        for link in select.select(links, [], [], 0.001)[0]:
            replies = link.recv(len(OK) * 4096)
            count = len(replies) // len(OK)
            assert count > 0 and replies == OK * count, replies
            now = time.monotonic()
            latencies.extend(now - at for at in due[link][:count])
            del due[link][:count]
    return 1000 * statistics.quantiles(latencies, n=100)[98]


def measure(programs: Path, nodes: int, seconds: int, has_archiver: bool) -> dict[str, float]:
    with contextlib.ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        native, resp = write_config(directory, nodes)
        commands = [
            [str(programs / "kv-server"), "--config", str(directory / f"{index}.toml")] for index in range(nodes)
        ]
        servers = [stack.enter_context(running(command)) for command in commands]
        cli = [str(programs / "kv-cli"), "--servers", f"127.0.0.1:{native[0]}"]
        while subprocess.run([*cli, "write", "probe", "1"], capture_output=True, check=False).returncode != 0:
            time.sleep(0.5)
        links = [socket.create_connection(("127.0.0.1", resp[index % nodes])) for index in range(CONNECTIONS)]
        for link in links:
            stack.enter_context(link).setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        place = str(directory / "place")
        archiver = stack.enter_context(running([*cli, "backup", place, "--follow"])) if has_archiver else None
        send_writes(links, 5)

        before = sum(cpu_s(server.pid) for server in servers)
        percentiles = []
        ages = []
        # The pieces are no multiple of the archiver's interval, so the samples cover all of it.
        for _ in range(seconds // 5):
            percentiles.append(send_writes(links, 5))
            status = json.loads(subprocess.run([*cli, "status", "--json"], capture_output=True, check=True).stdout)
            ages += [time.time() - archive["until_ms"] / 1000 for archive in status["archives"]]
        result = {
            "server CPU s": sum(cpu_s(server.pid) for server in servers) - before,
            "p99 ms": statistics.median(percentiles),
        }
        if archiver is None:
            return result

        result["oldest end of the window s"] = max(ages)
        archiver.send_signal(signal.SIGSTOP)
        result["p99 ms, archiver stopped"] = statistics.median(send_writes(links, 5) for _ in range(STALL_S // 5))
        archiver.send_signal(signal.SIGCONT)
        send_writes(links, 5)
        result["archiver CPU s"] = cpu_s(archiver.pid)
        result["archiver peak MiB"] = peak_mib(archiver.pid)
        archiver.terminate()
        assert archiver.wait() == 0
        archive = json.loads(subprocess.run([*cli, "backups", place, "--json"], capture_output=True, check=True).stdout)
        [window] = archive["archive"]["window"]
        # The end of the first chain is the longest replay, because it has every write since the start.
        starts = sorted(
            json.loads(path.read_text())["content"]["start"]["next_ms"]
            for path in directory.glob("place/archive/*/chain-*")
        )
        until_ms = starts[1] - 1 if len(starts) > 1 else window["until_ms"]
        at = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(until_ms // 1000))
        began = time.monotonic()
        subprocess.run(
            [*cli, "restore", place, "--at", at, "--bucket", "default", "--check"], capture_output=True, check=True
        )
        result["replay, times as fast as the writes"] = (until_ms // 1000 - starts[0] / 1000) / (
            time.monotonic() - began
        )
        return result


def main() -> None:
    programs = Path(sys.argv[1]).resolve()
    nodes = int(sys.argv[2])
    seconds = int(sys.argv[3]) if len(sys.argv) > 3 else 60
    pairs = int(sys.argv[4]) if len(sys.argv) > 4 else 3
    runs: dict[bool, list[dict[str, float]]] = {False: [], True: []}
    for has_archiver in [False, True] * pairs:
        runs[has_archiver].append(measure(programs, nodes, seconds, has_archiver))
    for has_archiver, results in runs.items():
        print("with an archiver" if has_archiver else "without")
        for name in results[0]:
            values = [result[name] for result in results]
            print(f"  {name}: {statistics.median(values):.2f} ({min(values):.2f} to {max(values):.2f})")


if __name__ == "__main__":
    main()
