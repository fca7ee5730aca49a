"""Measures how fast one webhook with its defaults drains a backlog, if its receiver takes 50 ms for each request."""

import argparse
import asyncio
import contextlib
import json

from webhooks import BATCH, read_message, running

DELAY_S = 0.05
DATA = "x" * 256
# More than the highest concurrency can deliver.
EVENTS_PER_SECOND = 6000
RATE_TARGET = 1000
# The name, the requests that the receiver handles at once, and whether it refuses further ones instead of queueing.
RECEIVERS = (("unlimited", 100_000, False), ("20 at a time", 20, False), ("429 above 20", 20, True))


class Receiver:
    def __init__(self, capacity: int, refuses: bool) -> None:
        self.slots = asyncio.Semaphore(capacity)
        self.refuses = refuses
        self.accepted: list[str] = []
        self.refused = 0
        self.in_flight = 0
        self.in_flight_max = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer), contextlib.suppress(EOFError, ConnectionError, asyncio.CancelledError):
            while True:
                _, body = await read_message(reader)
                if self.refuses and self.slots.locked():
                    self.refused += 1
                    writer.write(b"HTTP/1.1 429 Too Many Requests\r\nContent-Length: 0\r\n\r\n")
                    continue
                self.in_flight += 1
                self.in_flight_max = max(self.in_flight_max, self.in_flight)
                async with self.slots:
                    await asyncio.sleep(DELAY_S)
                self.in_flight -= 1
                self.accepted.append(json.loads(body)["id"])
                writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")


async def measure(binary: str, seconds: int, receiver: Receiver) -> dict[str, float]:
    listener = await asyncio.start_server(receiver.serve, "127.0.0.1", 0, backlog=4096)
    sink = f"http://127.0.0.1:{listener.sockets[0].getsockname()[1]}/"
    async with running(binary) as server:
        batch = ("/v1/topics/t/events", [{"type": "order", "data": DATA}] * BATCH)
        await server.post([batch] * (seconds * EVENTS_PER_SECOND // BATCH))
        cpu_before = server.cpu_s()
        config = {"topic": "t", "from": "earliest"}
        await server.post([("/v1/subscriptions", {"config": config, "sink": sink, "handshake": False})])
        await asyncio.sleep(seconds)
        count = len(receiver.accepted)
        cpu_s = server.cpu_s() - cpu_before
    listener.close()
    if len(set(receiver.accepted)) != len(receiver.accepted):
        raise RuntimeError("an event arrived twice")
    return {
        "per_second": round(count / seconds),
        "cpu_us": round(cpu_s * 1e6 / count),
        "concurrent_max": receiver.in_flight_max,
        "refused": receiver.refused,
    }


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--seconds", type=int, default=5)
    options = parser.parse_args()
    for name, capacity, refuses in RECEIVERS:
        figures = asyncio.run(measure(options.binary, options.seconds, Receiver(capacity, refuses)))
        target = {"target": RATE_TARGET} if name == "unlimited" else {}
        print(json.dumps({"path": f"webhook to a receiver of 50 ms, {name}", **figures, **target}), flush=True)


if __name__ == "__main__":
    main()
