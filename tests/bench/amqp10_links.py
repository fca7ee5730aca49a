"""Compares the server's CPU time for the links of one AMQP 1.0 connection with that for ten times as many.

Fails if any phase costs more than twelve times as much. It needs Linux.
"""

import argparse
import contextlib
import json
import socket
import statistics
import struct
import subprocess
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from pathlib import Path

OPEN, BEGIN, ATTACH, FLOW, TRANSFER, DISPOSITION, DETACH, END, CLOSE = range(0x10, 0x19)
ACCEPTED, SOURCE, TARGET, DATA = 0x24, 0x28, 0x29, 0x75
NULL, TRUE, FALSE = b"\x40", b"\x41", b"\x42"
LINKS_PER_SESSION = 250
WINDOW = 1 << 30
FACTOR = 10
RATIO_MAX = 12
WAIT_S = 120


def uint(number: int) -> bytes:
    return struct.pack(">BI", 0x70, number)


def string(text: str) -> bytes:
    return bytes([0xA1, len(text)]) + text.encode()


def composite(code: int, *fields: bytes) -> bytes:
    content = b"".join(fields)
    return struct.pack(">BBBBII", 0, 0x53, code, 0xD0, len(content) + 4, len(fields)) + content


def attach(handle: int, is_receiver: bool) -> bytes:
    ends = composite(SOURCE, string("links")), composite(TARGET, string("links"))
    role = TRUE if is_receiver else FALSE
    return composite(ATTACH, string(f"link-{handle}"), uint(handle), role, NULL, NULL, *ends, NULL, NULL, uint(0))


def flow(handle: int, received: int) -> bytes:
    """Gives a link one credit, and asks for an echo."""
    session = uint(0), uint(WINDOW), uint(0), uint(WINDOW)
    return composite(FLOW, *session, uint(handle), uint(received), uint(1), NULL, FALSE, TRUE)


def transfer(handle: int) -> bytes:
    head = composite(TRANSFER, uint(handle), uint(handle), b"\xa0\x01t", uint(0), TRUE)
    return head + bytes([0, 0x53, DATA]) + b"\xa0\x01m"


def accept(delivery_id: int) -> bytes:
    return composite(DISPOSITION, TRUE, uint(delivery_id), NULL, TRUE, composite(ACCEPTED))


def detach(handle: int) -> bytes:
    return composite(DETACH, uint(handle), TRUE)


class Connection:
    """A connection whose links all use one queue."""

    def __init__(self, address: tuple[str, int], links: int) -> None:
        self.socket = socket.create_connection(address, WAIT_S)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.input = self.socket.makefile("rb")
        self.channels = range(links // LINKS_PER_SESSION)
        self.socket.sendall(b"AMQP\0\1\0\0")
        self.input.read(8)
        self.send(0, [composite(OPEN, string("bench"))])
        # The last session has no links, and serves `wait_for_broker`.
        for channel in range(len(self.channels) + 1):
            self.send(channel, [composite(BEGIN, NULL, uint(0), uint(WINDOW), uint(WINDOW))])
            self.expect(BEGIN, 1)

    def send(self, channel: int, bodies: list[bytes]) -> None:
        self.socket.sendall(b"".join(struct.pack(">IBBH", 8 + len(body), 2, 0, channel) + body for body in bodies))

    def expect(self, code: int, count: int) -> None:
        while count > 0:
            (size,) = struct.unpack(">I4x", self.input.read(8))
            body = self.input.read(size - 8)
            found = body[2] if body else None
            assert found == code or found not in (DETACH, END, CLOSE), body
            count -= found == code

    def for_each_link(self, body: Callable[[int], bytes], reply: int | None, is_reversed: bool = False) -> None:
        step = -1 if is_reversed else 1
        for channel in self.channels[::step]:
            self.send(channel, [body(handle) for handle in range(LINKS_PER_SESSION)[::step]])
            if reply is not None:
                self.expect(reply, LINKS_PER_SESSION)
        self.wait_for_broker()

    def wait_for_broker(self) -> None:
        """An attach is answered after the broker has handled the earlier requests."""
        self.send(len(self.channels), [attach(0, False), detach(0)])
        self.expect(DETACH, 1)

    def close(self) -> None:
        self.send(0, [composite(CLOSE)])
        self.expect(CLOSE, 1)
        self.input.close()
        self.socket.close()


def phases(address: tuple[str, int], links: int) -> Iterator[str | None]:
    """Yields the name of each phase after it has run, or None after work that is not measured."""
    observer = Connection(address, 0)
    client = Connection(address, links)
    yield None
    client.for_each_link(lambda handle: attach(handle, False), ATTACH)
    yield "attach_senders"
    client.for_each_link(transfer, None)
    yield "publish"
    client.for_each_link(detach, DETACH)
    yield "detach_senders"
    client.for_each_link(lambda handle: attach(handle, True), ATTACH)
    yield "attach_receivers"
    client.for_each_link(lambda handle: flow(handle, 0), TRANSFER)
    client.for_each_link(accept, None)
    yield "consume"
    client.for_each_link(lambda handle: flow(handle, 1), FLOW)
    yield "flow"
    client.for_each_link(detach, DETACH, is_reversed=True)
    yield "detach_receivers"
    client.for_each_link(lambda handle: attach(handle, True), ATTACH)
    client.for_each_link(lambda handle: flow(handle, 0), FLOW)
    yield None
    client.close()
    # The broker may handle the end of one connection after a request of another.
    time.sleep(0.1 + links / 10_000)
    observer.wait_for_broker()
    yield "close"
    observer.close()


@contextlib.contextmanager
def server(binary: str) -> Iterator[tuple[tuple[str, int], int]]:
    """Yields the AMQP address of a new server, and the id of its CPU clock."""
    with tempfile.TemporaryDirectory() as home:
        ports = Path(home, "ports")
        command = [binary, "--data-dir", f"{home}/data", "--ports-file", str(ports)]
        for name in ("amqp", "http", "messagex", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http"):
            command += ["--listen", f"{name}=127.0.0.1:0"]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            try:
                while not ports.exists() or not ports.read_text():
                    assert process.poll() is None, "the server did not start"
                    time.sleep(0.05)
                host, port = json.loads(ports.read_text())["amqp"].split(":")
                # This is what clock_getcpuclockid returns. /proc counts only whole ticks.
                yield (host, int(port)), ~process.pid << 3 | 2
            finally:
                process.terminate()


def measure(address: tuple[str, int], clock: int, links: int, repeats: int) -> dict[str, float]:
    """Returns the mean CPU seconds of each phase."""
    seconds: dict[str, float] = defaultdict(float)
    before = 0.0
    for _ in range(repeats):
        for phase in phases(address, links):
            now = time.clock_gettime(clock)
            if phase is not None:
                seconds[phase] += (now - before) / repeats
            before = now
    return {**seconds, "total": sum(seconds.values())}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary")
    parser.add_argument("--count", type=int, default=1000, choices=range(250, 1501, 250), help="the fewer links")
    parser.add_argument("--runs", type=int, default=5)
    options = parser.parse_args()
    few, many = [], []
    with server(str(Path(options.binary).resolve())) as (address, clock):
        for _ in range(options.runs):
            few.append(measure(address, clock, options.count, FACTOR))
            many.append(measure(address, clock, options.count * FACTOR, 1))
    is_linear = True
    for phase in few[0]:
        few_ms, many_ms = (1000 * statistics.median(run[phase] for run in runs) for runs in (few, many))
        figures = {"few_cpu_ms": few_ms, "many_cpu_ms": many_ms, "ratio": many_ms / few_ms}
        print(json.dumps({"path": f"amqp10_links_{phase}", **{name: round(x, 1) for name, x in figures.items()}}))
        is_linear &= many_ms <= RATIO_MAX * few_ms
    return 0 if is_linear else 1


if __name__ == "__main__":
    sys.exit(main())
