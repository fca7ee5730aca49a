"""Measures a client's publish latency with and without the erasure of another tenant's topics.

Fails if the erasure more than doubles the 99th percentile.
"""

import argparse
import contextlib
import json
import socket
import statistics
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

EVENTS_PER_TOPIC = 5
BATCH = 1000
DATA = "x" * 256
RATIO_MAX = 2
WAIT_S = 600
PUBLISH = (
    f"POST /v1/topics/tenants.other.orders/events HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Type: text/plain\r\n"
    f"Content-Length: {len(DATA)}\r\n\r\n{DATA}"
).encode()


@contextlib.contextmanager
def server(binary: str) -> Iterator[str]:
    """Yields the HTTP address of a new server."""
    with tempfile.TemporaryDirectory() as home:
        ports = Path(home, "ports")
        command = [binary, "--listen-only", "http=127.0.0.1:0", "--ports-file", str(ports)]
        with subprocess.Popen(command, cwd=home, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            try:
                while not ports.exists():
                    assert process.poll() is None, "the server did not start"
                    time.sleep(0.05)
                yield json.loads(ports.read_text())["http"]
            finally:
                process.kill()


def call(address: str, method: str, path: str, events: list[dict[str, str]] | None = None) -> Any:
    body = None if events is None else json.dumps(events).encode()
    headers = {"Content-Type": "application/cloudevents-batch+json"} if events else {}
    request = urllib.request.Request(f"http://{address}{path}", body, headers, method=method)
    with urllib.request.urlopen(request, timeout=WAIT_S) as response:
        return json.load(response)


def fill(address: str, topics: int) -> None:
    """Creates the tenant's topics. A group on all tenants keeps a copy of each event."""
    call(address, "GET", "/v1/topics/tenants.%23/events?group=workers")
    names = [f"tenants.acme.docs.{number}" for number in range(topics)] * EVENTS_PER_TOPIC
    for start in range(0, len(names), BATCH):
        events = [{"type": "changed", "subject": name, "data": DATA} for name in names[start : start + BATCH]]
        call(address, "POST", "/v1/events", events)


def publish_until(address: str, is_done: Callable[[], bool]) -> list[float]:
    """Publishes one event at a time, and returns the microseconds until each confirm."""
    host, port = address.split(":")
    latencies = []
    with socket.create_connection((host, int(port)), WAIT_S) as connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        while not is_done():
            started = time.perf_counter()
            connection.sendall(PUBLISH)
            response = b""
            while not response.endswith(b"}"):
                part = connection.recv(4096)
                assert part, "the server closed the connection"
                response += part
            latencies.append((time.perf_counter() - started) * 1e6)
            assert response.startswith(b"HTTP/1.1 202"), response
    return latencies


def publish_for(address: str, seconds: float) -> list[float]:
    end = time.monotonic() + seconds
    return publish_until(address, lambda: time.monotonic() > end)


def measure(binary: str, topics: int, seconds: float) -> dict[str, float]:
    with server(binary) as address, ThreadPoolExecutor() as pool:
        fill(address, topics)
        publish_for(address, 1)
        quiet = publish_for(address, seconds)
        started = time.monotonic()
        erasure = pool.submit(call, address, "DELETE", "/v1/topics?pattern=tenants.acme.%23")
        erasing = publish_until(address, erasure.done)
        figures = {"erasure_s": time.monotonic() - started}
        assert erasure.result() == {"topics": topics, "events": topics * EVENTS_PER_TOPIC}, erasure.result()
    for name, latencies in (("quiet", quiet), ("erasing", erasing)):
        figures[f"{name}_publishes"] = len(latencies)
        figures[f"{name}_p50_us"] = statistics.median(latencies)
        figures[f"{name}_p99_us"] = statistics.quantiles(latencies, n=100)[98]
        figures[f"{name}_max_us"] = max(latencies)
    return {**figures, "p99_ratio": figures["erasing_p99_us"] / figures["quiet_p99_us"]}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--count", type=int, default=10_000, help="the topics to erase")
    parser.add_argument("--seconds", type=float, default=3, help="the length of the phase without an erasure")
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args()
    runs = [measure(str(Path(options.binary).resolve()), options.count, options.seconds) for _ in range(options.runs)]
    medians = {name: round(statistics.median(run[name] for run in runs), 2) for name in runs[0]}
    print(json.dumps({"path": "erase", "topics": options.count, **medians}))
    return 0 if medians["p99_ratio"] <= RATIO_MAX else 1


if __name__ == "__main__":
    sys.exit(main())
