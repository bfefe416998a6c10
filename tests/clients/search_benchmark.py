"""Measures search on one server with fsync: search_benchmark.py tags|vectors PROGRAM

PROGRAM is a kv-server, or for `tags` a kvrocks. It needs redis-py, and `vectors` needs numpy and faiss-cpu.
"""

import contextlib
import os
import random
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import redis

Command = tuple[Any, ...]
CLIENTS = 16
SCHEMA = ("ON", "HASH", "PREFIX", 1, "doc:", "SCHEMA", "owner", "TAG", "price", "NUMERIC")


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return int(listener.getsockname()[1])


class Server:
    def __init__(self, port: int, pid: int) -> None:
        self.pid = pid
        self.client = redis.Redis("127.0.0.1", port, protocol=2, socket_timeout=60)
        self.links = [redis.Connection("127.0.0.1", port, protocol=2, socket_timeout=60) for _ in range(CLIENTS)]

    def ask(self, *command: Any) -> Any:
        self.links[0].send_command(*command)
        return self.links[0].read_response()

    def load(self, commands: Iterable[Command]) -> None:
        transaction = self.client.pipeline()
        for command in commands:
            if len(transaction.execute_command(*command)) == 200:
                transaction.execute()
        transaction.execute()

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rsplit(")")[1].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def settled_cpu_seconds(self) -> float:
        """Waits for checkpoints and compactions."""
        while True:
            before = self.cpu_seconds()
            time.sleep(3.5)
            if self.cpu_seconds() - before < 0.3:
                return self.cpu_seconds()

    def peak_mib(self) -> int:
        return int(Path(f"/proc/{self.pid}/status").read_text().split("VmHWM:")[1].split()[0]) >> 10

    def cost_us(self, request: Callable[[int], Command], documents: int) -> int:
        costs = []
        before = self.settled_cpu_seconds()
        for _ in range(3):
            for _ in range(500):
                for link in self.links:
                    link.send_command(*request(documents))
                for link in self.links:
                    link.read_response()
            after = self.settled_cpu_seconds()
            costs.append((after - before) * 1e6 / 500 / CLIENTS)
            before = after
        return round(statistics.median(costs))


@contextlib.contextmanager
def start(program: str, budget_mib: int) -> Iterator[Server]:
    port = free_port()
    with tempfile.TemporaryDirectory() as directory:
        arguments = ["--bind", "127.0.0.1", "--port", str(port), "--dir", directory]
        arguments += ["--rocksdb.write_options.sync", "yes", "--rocksdb.block_cache_size", str(budget_mib // 2)]
        if program.endswith("kv-server"):
            Path(directory, "cluster.toml").write_text(
                f'name = "search"\nnodes = [{{ id = 1, address = "127.0.0.1:{free_port()}" }}]\nreplication = 1\n'
                "coordination.bootstrap = true\nbuckets.default = { transactions = true, read_lease = true }\n"
            )
            Path(directory, "node.toml").write_text(
                f'cluster = "cluster.toml"\nid = 1\ndata_dir = "data"\narbiters = 1\nresp.listen = "127.0.0.1:{port}"\n'
                f"storage.memory_bytes = {budget_mib << 20}\n"
            )
            arguments = ["--config", f"{directory}/node.toml"]
        with subprocess.Popen([program, *arguments], stdout=subprocess.DEVNULL) as process:
            try:
                server = Server(port, process.pid)
                while process.poll() is None:
                    time.sleep(0.5)
                    with contextlib.suppress(redis.RedisError):
                        server.ask("FT.CREATE", "docs", *SCHEMA)
                        break
                yield server
            finally:
                process.kill()


def tag_query(documents: int) -> Command:
    return ("FT.SEARCH", "docs", f"@owner:{{u{random.randrange(documents // 10)}}}")


def update(documents: int) -> Command:
    return ("HSET", f"doc:{random.randrange(documents)}", "price", random.randrange(10**6))


def tags(program: str) -> None:
    for count in (10_000, 1_000_000):
        with start(program, 512) as server:
            server.load(
                ("HSET", f"doc:{n}", "owner", f"u{n % (count // 10)}", "price", n, "body", random.randbytes(50).hex())
                for n in range(count)
            )
            print(f"{count} documents: load {server.settled_cpu_seconds() * 1e6 / count:.0f} µs", flush=True)
            assert server.ask(*tag_query(count))[0] == 10
            print(f"  query {server.cost_us(tag_query, count)} µs", flush=True)
            print(f"  update {server.cost_us(update, count)} µs, peak {server.peak_mib()} MiB", flush=True)
            if program.endswith("kv-server"):
                began = time.monotonic()
                server.ask("FT.CREATE", "second", *SCHEMA)
                while int(server.client.ft("second").info()["indexing"]):
                    time.sleep(0.2)
                print(f"  build {time.monotonic() - began:.1f} s, peak {server.peak_mib()} MiB", flush=True)


def timed_ms(function: Callable[..., Any], *arguments: Any) -> tuple[float, Any]:
    began = time.perf_counter()
    result = function(*arguments)
    return (time.perf_counter() - began) * 1000, result


def vectors(program: str) -> None:
    import faiss
    import numpy

    faiss.omp_set_num_threads(1)
    queries, data = numpy.split(numpy.random.default_rng(1).random((100_101, 384), dtype=numpy.float32), [101])
    flat = faiss.IndexFlatL2(384)
    flat.add(data)
    for budget_mib in (1280, 512):
        with start(program, budget_mib) as server, ThreadPoolExecutor(1) as other_client:
            options = ("TYPE", "FLOAT32", "DIM", 384, "DISTANCE_METRIC", "L2")
            server.ask("FT.CREATE", "near", "SCHEMA", "v", "VECTOR", "FLAT", len(options), *options)
            server.load(("HSET", n, "v", vector.tobytes()) for n, vector in enumerate(data))
            server.settled_cpu_seconds()
            rounds = []
            for query in queries:
                search = ("FT.SEARCH", "near", "*=>[KNN 10 @v $v]", "NOCONTENT", "PARAMS", 2, "v", query.tobytes())
                own_ms, found = timed_ms(server.ask, *search)
                faiss_ms, (_, nearest) = timed_ms(flat.search, query[None], 10)
                assert list(map(int, found[1:])) == list(nearest[0])
                alone_ms, _ = timed_ms(server.client.hset, "far", "v", (query + 9).tobytes())
                running = other_client.submit(server.ask, *search)
                time.sleep(0.002)
                beside_ms, _ = timed_ms(server.client.hset, "far", "v", (query - 9).tobytes())
                running.result()
                rounds.append((own_ms, faiss_ms, alone_ms, beside_ms))
            report = "KV {:.1f} ms, faiss {:.1f} ms, write {:.1f} ms, write during a search {:.1f} ms"
            print(f"{budget_mib} MiB: {report.format(*numpy.median(rounds, axis=0))}, peak {server.peak_mib()} MiB")


if __name__ == "__main__":
    random.seed(1)
    {"tags": tags, "vectors": vectors}[sys.argv[1]](sys.argv[2])
