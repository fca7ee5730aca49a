"""Measures what many webhooks cost, when one in fifty has a receiver that never answers.

Each size runs on a new server: it creates the webhooks, sends each one an event, waits until they are idle, and then
times single deliveries. It needs Linux, and an open-file limit of 16,384.
"""

import argparse
import asyncio
import contextlib
import json
import os
import random
import resource
import statistics
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Iterable
from pathlib import Path
from typing import Any

HANGING_ONE_IN = 50
CONNECTIONS = 4
BATCH = 500
# The kernel's search for a free port would dominate if all connections went to one.
RECEIVER_PORTS = 64
# Longer than a webhook keeps its connections.
IDLE_S = 25
# The allocator returns freed memory within this time.
SETTLE_S = 8
SAMPLES = 2000
SAMPLE_INTERVAL_S = 0.015
WAIT_S = 300
LISTENERS_OFF = ("amqp", "messagex", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http")
CONFIG = """
[protocols.cloudevents.webhooks]
plain_http = true
allow_addresses = ["127.0.0.1"]
handshake_required = false
subscriptions_max = 1000000
"""
Request = tuple[str, Any]


async def read_message(reader: asyncio.StreamReader) -> tuple[bytes, bytes]:
    """Returns the head and the body of a request or a response."""
    head = await reader.readuntil(b"\r\n\r\n")
    length = head.lower().partition(b"content-length:")[2].partition(b"\r")[0]
    return head, await reader.readexactly(int(length or 0))


class Receiver:
    def __init__(self) -> None:
        self.arrivals: asyncio.Queue[float] = asyncio.Queue()

    async def listen(self) -> asyncio.Server:
        return await asyncio.start_server(self.serve, "127.0.0.1", 0, backlog=4096)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(EOFError, ConnectionError, asyncio.CancelledError):
            while True:
                head, _ = await read_message(reader)
                if not head.startswith(b"POST /hang"):
                    self.arrivals.put_nowait(time.monotonic())
                    writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")

    async def next_arrival(self) -> float:
        return await asyncio.wait_for(self.arrivals.get(), WAIT_S)


class Server:
    def __init__(self, pid: int, port: int) -> None:
        self.pid = pid
        self.port = port

    def cpu_s(self) -> float:
        fields = Path(f"/proc/{self.pid}/stat").read_text().rpartition(")")[2].split()
        return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")

    def memory_bytes(self) -> int:
        return int(Path(f"/proc/{self.pid}/status").read_text().partition("RssAnon:")[2].split()[0]) * 1024

    async def post(self, requests: Iterable[Request], connections: int = 1) -> None:
        pending = iter(requests)

        async def send() -> None:
            reader, writer = await asyncio.open_connection("127.0.0.1", self.port)
            for path, value in pending:
                body = json.dumps(value)
                kind = "cloudevents-batch+json" if isinstance(value, list) else "json"
                head = f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/{kind}"
                writer.write(f"{head}\r\nContent-Length: {len(body)}\r\n\r\n{body}".encode())
                status, reply = await read_message(reader)
                if not status.startswith(b"HTTP/1.1 20"):
                    raise RuntimeError(f"{path}: {reply!r}")
            writer.close()

        await asyncio.gather(*(send() for _ in range(connections)))


@contextlib.asynccontextmanager
async def running(binary: str) -> AsyncIterator[Server]:
    with tempfile.TemporaryDirectory() as home:
        Path(home, "framegate.toml").write_text(CONFIG)
        listeners = [f"--listen={name}=off" for name in LISTENERS_OFF]
        command = [os.path.abspath(binary), "--ports-file=ports", "--listen=http=127.0.0.1:0", *listeners]
        with subprocess.Popen(command, cwd=home, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            try:
                while not Path(home, "ports").exists():
                    if process.poll() is not None:
                        raise RuntimeError("the server did not start")
                    await asyncio.sleep(0.05)
                yield Server(process.pid, int(json.loads(Path(home, "ports").read_text())["http"].split(":")[1]))
            finally:
                process.kill()


def events_for(numbers: Iterable[int]) -> Request:
    events = [{"type": "order", "subject": f"tenants.{number}.orders", "data": number} for number in numbers]
    return "/v1/events", events


async def measure(binary: str, count: int, source: str) -> dict[str, float]:
    receiver = Receiver()
    listeners = [await receiver.listen() for _ in range(RECEIVER_PORTS)]
    ports = [listener.sockets[0].getsockname()[1] for listener in listeners]
    hanging = range(0, count, HANGING_ONE_IN)
    healthy = [number for number in range(count) if number not in hanging]

    def creation(number: int) -> Request:
        sink = f"http://127.0.0.1:{ports[number % len(ports)]}/{'hang' if number in hanging else 'ok'}"
        config = {"topic": f"tenants.{number}.{source}"}
        return "/v1/subscriptions", {"id": f"tenant-{number}", "config": config, "sink": sink, "handshake": False}

    async with running(binary) as server:
        # The first delivery allocates what all webhooks share.
        await server.post([creation(count), events_for([count])])
        await receiver.next_arrival()
        batches = [events_for(range(first, min(first + BATCH, count))) for first in range(0, count, BATCH)]
        # The topics would exist without webhooks too.
        await server.post(batches)
        await asyncio.sleep(SETTLE_S)
        memory_before, cpu_before = server.memory_bytes(), server.cpu_s()
        await server.post(map(creation, range(count)), CONNECTIONS)
        cpu_created = server.cpu_s()
        await asyncio.sleep(SETTLE_S)
        memory_created = server.memory_bytes()
        await server.post(batches)
        for _ in healthy:
            await receiver.next_arrival()
        cpu_delivered = server.cpu_s()
        await asyncio.sleep(IDLE_S)
        memory_idle = server.memory_bytes()

        latencies = []
        for index, number in enumerate(random.Random(1).choices(healthy, k=SAMPLES)):
            # Each hanging receiver gets four more events, so that its requests never end.
            await server.post([events_for(hanging[index % 500 :: 500])] if index % 500 < len(hanging) else [])
            started = time.monotonic()
            await server.post([events_for([number])])
            latencies.append((await receiver.next_arrival() - started) * 1000)
            await asyncio.sleep(SAMPLE_INTERVAL_S)
        cpu_total = server.cpu_s() - cpu_before
    for listener in listeners:
        listener.close()
    return {
        "created_bytes_each": round((memory_created - memory_before) / count),
        "used_bytes_each": round((memory_idle - memory_before) / count),
        "start_p50_ms": round(statistics.median(latencies), 1),
        "start_p99_ms": round(statistics.quantiles(latencies, n=100)[98], 1),
        "start_max_ms": round(max(latencies), 1),
        "create_cpu_s": round(cpu_created - cpu_before, 2),
        "deliver_cpu_s": round(cpu_delivered - cpu_created, 2),
        "total_cpu_s": round(cpu_total, 2),
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--count", type=int, default=50_000)
    parser.add_argument("--only", choices=["topic", "pattern"])
    options = parser.parse_args()
    files_max = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    for name, source in [("topic", "orders"), ("pattern", "#")]:
        if options.only not in (None, name):
            continue
        results = []
        for count in (options.count // 10, options.count):
            results.append(asyncio.run(measure(options.binary, count, source)))
            print(json.dumps({"path": f"a {name} each", "webhooks": count, **results[-1]}), flush=True)
        small, large = results
        ratios = {key: round(large[key] / max(small[key], 0.01), 1) for key in small if key.endswith("cpu_s")}
        print(json.dumps({"path": f"a {name} each, ten times the webhooks", **ratios}), flush=True)


if __name__ == "__main__":
    main()
