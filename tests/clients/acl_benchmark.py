"""Measures what users and renamed commands add to the CPU time of pipelined commands: acl_benchmark.py KV_SERVER

It needs redis-cli and redis-benchmark. Each round runs every case once, and the result is the median of the ratios to
the server without users.
"""

import contextlib
import os
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

ROUNDS = 9
REQUESTS = {"set": 500_000, "get": 1_500_000}
LOAD = ["-c", "50", "-P", "16", "-r", "10000", "-d", "100"]
LOGIN = ("--user", "app", "-a", "secret")


@dataclass(frozen=True)
class Case:
    name: str
    server_options: tuple[str, ...] = ()
    client_options: tuple[str, ...] = ()


def with_user(rules: str) -> tuple[str, ...]:
    return ("--user", "app", "on", ">secret", *rules.split())


CASES = [
    Case("no users"),
    Case("unused user", with_user("~key:* +@all")),
    Case("rename-command", ("--rename-command", "flushall", "")),
    Case("prefix rule", with_user("~key:* +@all"), LOGIN),
    Case("selector with db=", with_user("+@connection +config (~other ~k?y:* +@read +@write db=0)"), LOGIN),
]


@dataclass(frozen=True)
class Server:
    pid: int
    port: str

    def cpu_seconds(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


@contextlib.contextmanager
def start(program: str, case: Case) -> Iterator[Server]:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = str(listener.getsockname()[1])
    with tempfile.TemporaryDirectory() as directory:
        command = [program, "redis", "--port", port, "--dir", directory, "--save", "", *case.server_options]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            try:
                ping = ["redis-cli", "-p", port, "ping"]
                while subprocess.run(ping, capture_output=True, check=False).stdout != b"PONG\n":
                    if process.poll() is not None:
                        sys.exit(f"the server of the case '{case.name}' did not start")
                    time.sleep(0.1)
                yield Server(process.pid, port)
            finally:
                process.kill()


def microseconds_per_request(server: Server, case: Case, command: str) -> float:
    before = server.cpu_seconds()
    options = ["-p", server.port, "-t", command, "-n", str(REQUESTS[command]), *LOAD, *case.client_options]
    # It fails at the first error reply.
    subprocess.run(["redis-benchmark", *options], capture_output=True, check=True)
    return (server.cpu_seconds() - before) / REQUESTS[command] * 1e6


def main(program: str) -> None:
    with contextlib.ExitStack() as stack:
        servers = {case: stack.enter_context(start(program, case)) for case in CASES}
        for command in REQUESTS:
            rounds = [[microseconds_per_request(servers[case], case, command) for case in CASES] for _ in range(ROUNDS)]
            for index, case in enumerate(CASES):
                cost = statistics.median(costs[index] for costs in rounds)
                ratio = statistics.median(costs[index] / costs[0] for costs in rounds)
                print(f"{command.upper()}  {case.name:18} {cost:5.2f} µs  {ratio:4.2f}×")


if __name__ == "__main__":
    main(sys.argv[1])
