"""Measures how many lines per second a TCP listener of the protocol `socket` stores, beside NATS JetStream.

A run lasts from the first byte until the last line is on disk. The buffers are prepared before it, and the stored
lines are checked after it. It needs Linux.
"""

import argparse
import contextlib
import itertools
import json
import os
import socket
import statistics
import subprocess
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from ports import reserve_port
from wait import until

LINE_BYTES = (32, 1024)
CONNECTIONS = (1, 8)
LINES_PER_WRITE = 512
# The most lines of one connection that wait for their answer.
WINDOW = 4096
RUN_BYTES_MAX = 256 << 20
RATE_TARGET = 500_000
WAIT_S = 120
CONFIG = """
[listeners]
silent = { kind = "socket", addr = "127.0.0.1:0" }
answered = { kind = "socket", addr = "127.0.0.1:0" }
[protocols.socket]
silent = { topic = "lines" }
answered = { topic = "lines", answer = "OK" }
"""
# The lines of each connection.
Load = list[list[bytes]]
# Lines per second, and the server's CPU time per line in microseconds.
Figures = tuple[float, float]


def make_load(count: int, connections: int, line_bytes: int) -> Load:
    """Starts each line with the digit of its connection, and its number."""
    numbers = range(count // connections)
    return [[(b"%d-%d" % (own, number)).ljust(line_bytes, b"x") for number in numbers] for own in range(connections)]


@contextlib.contextmanager
def running(command: list[str], config: str) -> Iterator[tuple[Path, int]]:
    """Yields the directory and the process id of a new server."""
    with tempfile.TemporaryDirectory() as home:
        Path(home, "config").write_text(config)
        with subprocess.Popen(command, cwd=home, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            try:
                yield Path(home), process.pid
            finally:
                # A server that trains the compiler writes its profile as it exits.
                process.terminate()


def connect(port: int) -> socket.socket:
    connection = socket.create_connection(("127.0.0.1", port), WAIT_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def send(connection: socket.socket, buffers: list[bytes], count: int, answer_end: bytes | None) -> None:
    """Sends the buffers. With `answer_end`, a byte that occurs once in each answer, it also awaits `count` answers."""
    answered = 0
    for index, buffer in enumerate(buffers, 1):
        connection.sendall(buffer)
        required = count if index == len(buffers) else (index + 1) * LINES_PER_WRITE - WINDOW
        while answer_end and answered < required:
            received = connection.recv(1 << 20)
            assert received, "the server closed the connection"
            answered += received.count(answer_end)


def timed(
    pid: int,
    connections: list[socket.socket],
    packets: Load,
    answer_end: bytes | None,
    is_stored: Callable[[], bool] = lambda: True,
) -> Figures:
    count = len(packets[0])
    buffers = [[b"".join(own[i : i + LINES_PER_WRITE]) for i in range(0, count, LINES_PER_WRITE)] for own in packets]
    # This is what clock_getcpuclockid returns. /proc counts only whole ticks.
    clock = ~pid << 3 | 2
    cpu_before = time.clock_gettime(clock)
    started = time.monotonic()
    with ThreadPoolExecutor(len(connections)) as threads:
        list(threads.map(lambda connection, own: send(connection, own, count, answer_end), connections, buffers))
    while not is_stored():
        assert time.monotonic() < started + WAIT_S, "not all lines were stored"
        time.sleep(0.005)
    total = count * len(connections)
    return total / (time.monotonic() - started), (time.clock_gettime(clock) - cpu_before) * 1e6 / total


def measure_framegate(binary: str, listener: str, load: Load) -> Figures:
    command = [binary, "--config", "config", "--data-dir", "data", "--ports-file", "ports"]
    for name in ("amqp", "http", "messagex", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http"):
        command += ["--listen", f"{name}=127.0.0.1:0"]
    with running(command, CONFIG) as (home, pid), contextlib.ExitStack() as stack:
        until("framegate to start", lambda: (home / "ports").exists())
        addresses = json.loads((home / "ports").read_text())

        def request(path: str, body: bytes | None = None) -> Any:
            return urllib.request.urlopen(f"http://{addresses['http']}/v1/{path}", body, WAIT_S)

        def is_stored() -> bool:
            """The history shows only events that are on disk."""
            (newest,) = json.load(request("topics/lines/history?from=latest&limit=1"))
            return int(newest["framegateoffset"]) == total

        total = sum(map(len, load))
        # This creates the topic, and takes offset 0.
        request("topics/lines/events", b"start")
        connections = [stack.enter_context(connect(int(addresses[listener].split(":")[1]))) for _ in load]
        packets = [[line + b"\n" for line in lines] for lines in load]
        figures = timed(pid, connections, packets, b"\n" if listener == "answered" else None, is_stored)
        expected = [iter(lines) for lines in load]
        with request("sse?topic=lines&from=offset:1&encoding=data&control=false") as stream:
            stored = (line[6:-1] for line in stream if line.startswith(b"data: "))
            assert sum(line == next(expected[int(line[:1])]) for line in itertools.islice(stored, total)) == total
        return figures


def call_nats(connection: socket.socket, endpoint: str, body: str) -> Any:
    """Calls JetStream's API on a new connection, and leaves it subscribed to an inbox of its own."""
    inbox = inbox_of(connection)
    greeting = f'CONNECT {{"verbose":false}}\r\nSUB {inbox} 1\r\n'
    connection.sendall(f"{greeting}PUB $JS.API.{endpoint} {inbox} {len(body)}\r\n{body}\r\n".encode())
    with connection.makefile("rb") as lines:
        reply = json.loads(next(line for line in lines if line.startswith(b"{")))
    assert "error" not in reply, reply
    return reply


def inbox_of(connection: socket.socket) -> str:
    return f"i{connection.getsockname()[1]}"


def measure_nats(load: Load) -> Figures:
    port = reserve_port()
    jetstream = {"store_dir": "data", "sync_interval": "always", "max_buffered_msgs": WINDOW * max(CONNECTIONS)}
    config = json.dumps({"listen": f"127.0.0.1:{port}", "jetstream": jetstream})
    with running([os.environ["NATS_SERVER"], "-c", "config"], config) as (_, pid), contextlib.ExitStack() as stack:

        def try_connect() -> socket.socket | None:
            with contextlib.suppress(ConnectionRefusedError):
                return stack.enter_context(connect(port))
            return None

        connections = [until("NATS to start", try_connect) for _ in load]
        packets = []
        for connection, lines in zip(connections, load, strict=True):
            call_nats(connection, "STREAM.CREATE.lines", '{"name":"lines","subjects":["lines"],"storage":"file"}')
            head = f"PUB lines {inbox_of(connection)} {len(lines[0])}\r\n".encode()
            packets.append([head + line + b"\r\n" for line in lines])
        figures = timed(pid, connections, packets, b"}")
        state = call_nats(stack.enter_context(connect(port)), "STREAM.INFO.lines", "")["state"]
        assert state["messages"] == sum(map(len, load)), state
        return figures


def report(path: str, server: str, runs: list[Figures]) -> float:
    """Prints the medians, and returns the rate."""
    rates, cpu = zip(*runs, strict=True)
    rate = statistics.median(rates)
    line = {"path": path, "server": server, "rate_per_second": round(rate), "rates": [round(each) for each in rates]}
    print(json.dumps(line | {"cpu_us_per_message": round(statistics.median(cpu), 2)}))
    return rate


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/bench/run socket", description=__doc__)
    parser.add_argument("binary", help=argparse.SUPPRESS)
    parser.add_argument("--peer", choices=["nats"], help="also measure JetStream, with 0.5%% of the lines")
    parser.add_argument("--count", type=int, default=1_000_000, help="lines per run, up to 256 MiB in total")
    parser.add_argument("--runs", type=int, default=3)
    options = parser.parse_args()
    if options.count < 1600 or options.runs < 1:
        parser.error("expected a --count of at least 1600, and at least one run")
    binary = str(Path(options.binary).resolve())
    for line_bytes, connections in itertools.product(LINE_BYTES, CONNECTIONS):
        load = make_load(min(options.count, RUN_BYTES_MAX // line_bytes), connections, line_bytes)
        peer_load = make_load(options.count // 200, connections, line_bytes)
        runs: dict[str, list[Figures]] = {"silent": [], "answered": []}
        peer_runs = []
        for _ in range(options.runs):
            for listener, figures in runs.items():
                figures.append(measure_framegate(binary, listener, load))
            if options.peer:
                peer_runs.append(measure_nats(peer_load))
        path = f"socket_lines_{line_bytes}_bytes_{connections}_connections"
        rates = {listener: report(f"{path}_{listener}", "framegate", figures) for listener, figures in runs.items()}
        if options.peer:
            peer_rate = report(f"{path}_answered", "nats", peer_runs)
            target = min(RATE_TARGET, 2 * peer_rate)
            line = {"path": path, "rate_ratio": round(rates["answered"] / peer_rate, 1), "rate_at_least": round(target)}
            print(json.dumps(line | {"met": min(rates.values()) >= target}))


if __name__ == "__main__":
    main()
