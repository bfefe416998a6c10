"""Measures search on one server with fsync: search_benchmark.py tags|groups|vectors|nearest PROGRAM [EMBEDDINGS.npy]

PROGRAM is a kv-server, or for `tags` a kvrocks. It needs redis-py. `vectors` measures exact search and `nearest`
approximate search, and both need numpy and faiss-cpu. Without a file of normalized vectors, `nearest` generates them.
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
    def __init__(self, port: int, command: list[str]) -> None:
        self.port = port
        self.command = command
        self.launch()

    def launch(self) -> None:
        self.process = subprocess.Popen(self.command, stdout=subprocess.DEVNULL)
        self.pid = self.process.pid
        self.client = redis.Redis("127.0.0.1", self.port, protocol=2, socket_timeout=60)
        self.links = [redis.Connection("127.0.0.1", self.port, protocol=2, socket_timeout=60) for _ in range(CLIENTS)]
        while self.process.poll() is None:
            time.sleep(0.5)
            with contextlib.suppress(redis.RedisError):
                self.ask("DBSIZE")
                return

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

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

    def reset_peak(self) -> None:
        Path(f"/proc/{self.pid}/clear_refs").write_text("5")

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
        server = Server(port, [program, *arguments])
        try:
            server.ask("FT.CREATE", "docs", *SCHEMA)
            yield server
        finally:
            server.kill()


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


def groups(program: str) -> None:
    count = 1_000_000
    with start(program, 512) as server:
        server.ask("FT.CREATE", "shop", "PREFIX", 1, "p:", "SCHEMA", "brand", "TAG", "SORTABLE", "price", "NUMERIC")
        server.load(("HSET", f"p:{n}", "brand", f"Brand{n % 20}", "price", n) for n in range(count))
        costs = []
        growths = []
        for _ in range(3):
            before = server.settled_cpu_seconds()
            server.reset_peak()
            idle_mib = server.peak_mib()
            rows = server.ask("FT.AGGREGATE", "shop", "*", "GROUPBY", 1, "@brand", "REDUCE", "COUNT", 0)
            assert [int(row[3]) for row in rows[1:]] == [count // 20] * 20
            costs.append((server.cpu_seconds() - before) * 1e6 / count)
            growths.append(server.peak_mib() - idle_mib)
        print(f"{statistics.median(costs):.2f} µs for each document, at most {max(growths)} MiB more than idle")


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


def clustered(seed: int, clusters: int, size: int) -> Any:
    """Vectors of length 1, one cluster after the other. Every seed has the same centers."""
    import numpy

    centers = numpy.random.default_rng(0).standard_normal((clusters, 384), dtype=numpy.float32)
    data = numpy.random.default_rng(seed).standard_normal((clusters * size, 384), dtype=numpy.float32)
    data *= 0.7
    data += numpy.repeat(centers, size, axis=0)
    data /= numpy.linalg.norm(data, axis=1, keepdims=True)
    return data


def true_nearest(data: Any, queries: Any, percent: int) -> Any:
    import numpy

    passing = numpy.flatnonzero(numpy.arange(len(data)) % 100 < percent)
    return passing[numpy.argpartition(-(queries @ data.T)[:, passing], 10)[:, :10]]


def recall_and_ms(search: Callable[[Any], Any], queries: Any, truth: Any) -> tuple[float, float]:
    results = [timed_ms(search, query) for query in queries]
    recall = statistics.mean(len(set(found) & set(best)) / 10 for (_, found), best in zip(results, truth))
    return recall, statistics.median(ms for ms, _ in results)


def knn(server: Server, percent: int = 100, option: str = "") -> Callable[[Any], list[int]]:
    condition = "*" if percent == 100 else f"(@n:[0 ({percent}])"
    command = ("FT.SEARCH", "near", f"{condition}=>[KNN 10 @v $v {option}]", "NOCONTENT", "DIALECT", 2, "PARAMS", 2)
    return lambda query: [int(name) for name in server.ask(*command, "v", query.tobytes())[1:]]


def report_recall(server: Server, title: str, data: Any, queries: Any) -> float:
    """Returns the recall without a filter."""
    for percent in (1, 50, 100):
        recall, ms = recall_and_ms(knn(server, percent), queries, true_nearest(data, queries, percent))
        print(f"{title}, {percent}% pass: recall {recall:.3f}, {ms:.2f} ms", flush=True)
    return recall


def report_graph(data: Any, queries: Any, recall: float) -> None:
    import faiss

    faiss.omp_set_num_threads(1)
    graph = faiss.IndexHNSWFlat(data.shape[1], 32)
    began = time.process_time()
    graph.add(data)
    print(f"faiss: load {time.process_time() - began:.0f} s", flush=True)
    truth = true_nearest(data, queries, 100)
    for effort in (16, 24, 32, 48, 64, 96, 128, 192, 256, 384, 512, 1024):
        graph.hnsw.efSearch = effort
        own, ms = recall_and_ms(lambda query: graph.search(query[None], 10)[1][0], queries, truth)
        print(f"faiss, efSearch {effort}: recall {own:.3f}, {ms:.2f} ms", flush=True)
        if own >= recall:
            return


def nearest(program: str, embeddings: str | None = None) -> None:
    import numpy

    if embeddings is None:
        data = clustered(1, 1000, 1000)
        queries = clustered(2, 1000, 1)[::5]
        replacements = clustered(3, 1000, 500)[::-1]
    else:
        queries, data = numpy.split(numpy.random.default_rng(1).permutation(numpy.load(embeddings)), [200])
        replacements = data[::2][::-1].copy()
    with start(program, 1024) as server:
        options = ("TYPE", "FLOAT32", "DIM", data.shape[1], "DISTANCE_METRIC", "COSINE")
        server.ask("FT.CREATE", "near", "SCHEMA", "n", "NUMERIC", "v", "VECTOR", "HNSW", len(options), *options)
        server.load(("HSET", n, "n", n % 100, "v", vector.tobytes()) for n, vector in enumerate(data))
        print(f"{len(data)} vectors: load {server.settled_cpu_seconds():.0f} s", flush=True)
        recall = report_recall(server, "loaded", data, queries)
        _, exact_ms = recall_and_ms(knn(server, option=f"EF_RUNTIME {len(data)}"), queries[:5], [[]] * 5)
        print(f"exact: {exact_ms:.0f} ms; peak {server.peak_mib()} MiB", flush=True)
        server.kill()
        server.launch()
        print(f"first query after a kill: {timed_ms(knn(server), queries[0])[0]:.0f} ms", flush=True)
        changed = data.copy()
        changed[::2] = replacements
        server.load(("HSET", n, "v", changed[n].tobytes()) for n in range(0, len(data), 2))
        server.settled_cpu_seconds()
        report_recall(server, "half replaced", changed, queries)
        print(f"peak {server.peak_mib()} MiB", flush=True)
    report_graph(data, queries, recall)


if __name__ == "__main__":
    random.seed(1)
    benchmarks: dict[str, Callable[..., None]]
    benchmarks = {"tags": tags, "groups": groups, "vectors": vectors, "nearest": nearest}
    benchmarks[sys.argv[1]](*sys.argv[2:])
