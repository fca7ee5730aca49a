"""Measures the server's CPU time per event over raw TCP beside NATS, and for stored events beside Redis streams.

Requests are prepared before a run. After it, every receiver must have each event once and in order. It needs Linux.
"""

import argparse
import contextlib
import http.client
import json
import os
import re
import socket
import statistics
import struct
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from ports import reserve_port
from socket_lines import WAIT_S, call_nats, connect, inbox_of, running
from wait import until

BODY_BYTES = 256
EVENTS_PER_WRITE = 100
# The most events by which a publisher is ahead of its answers and its subscribers.
WINDOW = 1000
BATCH = 1000
# The start of each body's number.
MARK = b'"n":"^'
# The name, the subscribers, whether the events are stored, and the target.
LIVE = [
    ("tcp_ephemeral_1", 1, False, 3.0),
    ("tcp_lines_ephemeral_1", 1, False, 3.0),
    ("tcp_ephemeral_10", 10, False, 2.0),
    ("tcp_stored_1", 1, True, 0.5),
]
# Each workload on stored events, with the one of Redis to which it is compared, and the target.
STORED = {
    "store_batches": ("store", 1.0),
    "replay_sse": ("range", 2.0),
    "replay_ws": ("range", 2.0),
    "replay_tcp": ("range", 2.0),
    "replay_history": ("range", 2.0),
    "group_ws": ("group", 1.0),
}
# CPU time per event in microseconds, by workload.
Figures = dict[str, float]


def make_body(number: int, is_nested: bool) -> bytes:
    items = b'"items":[%s],' % b",".join([b'{"sku":"a-17","count":2,"price":19.5,"gift":false}'] * 4)
    return (b'{"n":"^%d",%s"text":"' % (number, items if is_nested else b"")).ljust(BODY_BYTES - 2, b"x") + b'"}'


def chunks(packets: list[bytes], size: int, separator: bytes = b"") -> list[bytes]:
    return [separator.join(packets[start : start + size]) for start in range(0, len(packets), size)]


class Receiver:
    """Keeps what a connection receives, and counts a text that occurs once in each message."""

    def __init__(self, connection: socket.socket, mark: bytes = MARK) -> None:
        self.connection = connection
        self.mark = mark
        self.count = 0
        self.tail = b""
        self.reads: list[bytes] = []

    def read(self) -> bytes:
        received = self.connection.recv(1 << 18)
        assert received, "the server closed the connection"
        # A mark may span two reads.
        text = self.tail + received
        self.count += text.count(self.mark)
        self.tail = text[max(0, len(text) - len(self.mark) + 1) :]
        self.reads.append(received)
        return received

    def wait_for(self, count: int) -> None:
        while self.count < count:
            self.read()

    def read_until(self, text: bytes) -> None:
        """Reads until the input from now on contains `text`."""
        received = self.read()
        while text not in received:
            received += self.read()

    def last_bytes(self) -> bytes:
        return b"".join(each[-2000:] for each in self.reads[-3:])

    def finish(self, count: int) -> list[bytes]:
        """Reads to the end of the last body."""
        self.wait_for(count)
        while b'x"}' not in self.last_bytes().rpartition(MARK)[2]:
            self.read()
        return self.reads


def check(reads: list[bytes], count: int) -> None:
    numbers = [int(number) for number in re.findall(rb'"n":"\^(\d+)"', b"".join(reads))]
    assert numbers == list(range(count)), f"expected {count} events in order, and got {len(numbers)}"


@contextlib.contextmanager
def timed(figures: Figures, name: str, pid: int, count: int) -> Iterator[None]:
    # This is what clock_getcpuclockid returns. /proc counts only whole ticks.
    clock = ~pid << 3 | 2
    before = time.clock_gettime(clock)
    yield
    figures[name] = (time.clock_gettime(clock) - before) * 1e6 / count


@dataclass
class Server:
    pid: int
    ports: dict[str, int]
    stack: contextlib.ExitStack

    def connect(self, listener: str = "main") -> socket.socket:
        return self.stack.enter_context(connect(self.ports[listener]))


@contextlib.contextmanager
def start_framegate(binary: str) -> Iterator[Server]:
    command = [binary, "--config", "config", "--data-dir", "data", "--ports-file", "ports"]
    for name in ("amqp", "http", "messagex", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http"):
        command += ["--listen", f"{name}=127.0.0.1:0"]
    with running(command, "") as (home, pid), contextlib.ExitStack() as stack:
        until("framegate to start", lambda: (home / "ports").exists())
        addresses = json.loads((home / "ports").read_text())
        yield Server(pid, {name: int(addresses[name].split(":")[1]) for name in ("http", "messagex")}, stack)


@contextlib.contextmanager
def start_peer(command: list[str], config: Callable[[int], str]) -> Iterator[Server]:
    port = reserve_port()
    with running(command, config(port)) as (_, pid), contextlib.ExitStack() as stack:
        server = Server(pid, {"main": port}, stack)

        def try_connect() -> socket.socket | None:
            with contextlib.suppress(ConnectionRefusedError):
                return server.connect()
            return None

        until(f"{command[0]} to start", try_connect)
        yield server


def tcp_command(name: bytes, request_id: int, payload: bytes, is_line: bool = False) -> bytes:
    text = b'{"version":1,"type":"COMMAND","command":"%s","requestId":%d,"payload":%s}' % (name, request_id, payload)
    return text + b"\n" if is_line else struct.pack(">I", len(text)) + text


def pipeline(publisher: socket.socket, writes: list[bytes], receivers: list[Receiver]) -> None:
    for index, write in enumerate(writes, 1):
        publisher.sendall(write)
        for receiver in receivers:
            receiver.wait_for(index * EVENTS_PER_WRITE - (0 if index == len(writes) else WINDOW - EVENTS_PER_WRITE))


def live_framegate(binary: str, name: str, bodies: list[bytes], subscribers: int, is_stored: bool) -> Figures:
    figures: Figures = {}
    is_line = "lines" in name
    payload = b'{"topic":"events",%s"body":%%s}' % (b"" if is_stored else b'"ephemeral":true,')
    packets = [tcp_command(b"TOPIC_PUBLISH", index, payload % body, is_line) for index, body in enumerate(bodies)]
    writes = chunks(packets, EVENTS_PER_WRITE)
    with start_framegate(binary) as server:
        receivers = [Receiver(server.connect("messagex")) for _ in range(subscribers)]
        for receiver in receivers:
            receiver.connection.sendall(tcp_command(b"TOPIC_SUBSCRIBE", 0, b'{"topic":"events"}', is_line))
            receiver.read_until(b'"success":true')
        answers = Receiver(server.connect("messagex"), b'"success":')
        with timed(figures, name, server.pid, len(bodies) * subscribers):
            pipeline(answers.connection, writes, [answers, *receivers])
        assert b'"success":false' not in b"".join(answers.reads)
        for receiver in receivers:
            check(receiver.finish(len(bodies)), len(bodies))
    return figures


def live_nats(name: str, bodies: list[bytes], subscribers: int, is_stored: bool) -> Figures:
    def config(port: int) -> str:
        return json.dumps({"listen": f"127.0.0.1:{port}", "jetstream": {"store_dir": "data"}})

    figures: Figures = {}
    with start_peer([os.environ["NATS_SERVER"], "-c", "config"], config) as server:
        receivers = [Receiver(server.connect()) for _ in range(subscribers)]
        subject = b"pushed" if is_stored else b"events"
        for receiver in receivers:
            receiver.connection.sendall(b'CONNECT {"verbose":false}\r\nSUB %s 1\r\nPING\r\n' % subject)
            receiver.read_until(b"PONG")
        publisher = server.connect()
        answers = [Receiver(publisher, b"}")] if is_stored else []
        if is_stored:
            call_nats(publisher, "STREAM.CREATE.events", '{"name":"events","subjects":["events"],"storage":"file"}')
            consumer = {"stream_name": "events", "config": {"deliver_subject": "pushed", "ack_policy": "none"}}
            call_nats(server.connect(), "CONSUMER.CREATE.events", json.dumps(consumer))
        else:
            publisher.sendall(b'CONNECT {"verbose":false}\r\n')
        head = f"PUB events {inbox_of(publisher) + ' ' if is_stored else ''}{BODY_BYTES}\r\n".encode()
        writes = chunks([head + body + b"\r\n" for body in bodies], EVENTS_PER_WRITE)
        with timed(figures, name, server.pid, len(bodies) * subscribers):
            pipeline(publisher, writes, [*answers, *receivers])
        for receiver in receivers:
            check(receiver.finish(len(bodies)), len(bodies))
    return figures


def send_ws(connection: socket.socket, **message: object) -> None:
    """Sends a text message, with a mask of zeros."""
    text = json.dumps(message).encode()
    length = bytes([0x80 | len(text)]) if len(text) < 126 else struct.pack(">BH", 0xFE, len(text))
    connection.sendall(b"\x81" + length + bytes(4) + text)


def open_ws(server: Server) -> Receiver:
    receiver = Receiver(server.connect("http"))
    receiver.connection.sendall(
        b"GET /v1/ws HTTP/1.1\r\nHost: 127.0.0.1\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"
        b"Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
    )
    receiver.read_until(b"101 Switching")
    return receiver


def stored_framegate(binary: str, bodies: list[bytes], selected: list[str]) -> Figures:
    figures: Figures = {}
    count = len(bodies)
    event = b'{"specversion":"1.0","id":"%d","source":"/bench","type":"bench.event","data":%s}'
    batches = [b"[%s]" % batch for batch in chunks([event % each for each in enumerate(bodies)], BATCH, b",")]
    with start_framegate(binary) as server:
        client = http.client.HTTPConnection("127.0.0.1", server.ports["http"], WAIT_S)
        server.stack.callback(client.close)

        def request(method: str, path: str, body: bytes | None = None) -> bytes:
            headers = {"content-type": "application/cloudevents-batch+json"} if body else {}
            client.request(method, f"/v1/{path}", body, headers)
            response = client.getresponse()
            content = response.read()
            assert response.status in (200, 202), content
            return content

        def replay_sse() -> list[bytes]:
            receiver = Receiver(server.connect("http"))
            # HTTP/1.0 has no chunks, whose lengths could split an event.
            receiver.connection.sendall(b"GET /v1/sse?topic=events&from=earliest HTTP/1.0\r\nHost: 127.0.0.1\r\n\r\n")
            return receiver.finish(count)

        def replay_ws() -> list[bytes]:
            receiver = open_ws(server)
            send_ws(receiver.connection, op="subscribe", id=1, sub="s", topic="events", **{"from": "earliest"})
            return receiver.finish(count)

        def replay_tcp() -> list[bytes]:
            receiver = Receiver(server.connect("messagex"))
            receiver.connection.sendall(tcp_command(b"TOPIC_SUBSCRIBE", 0, b'{"topic":"events","from":"earliest"}'))
            return receiver.finish(count)

        def replay_history() -> list[bytes]:
            offsets = range(0, count, BATCH)
            return [request("GET", f"topics/events/history?from=offset:{offset}&limit={BATCH}") for offset in offsets]

        def group_ws() -> list[bytes]:
            receiver = open_ws(server)
            options = {"group": "g", "ack": "cumulative", "credit": BATCH, "from": "earliest"}
            send_ws(receiver.connection, op="subscribe", id=1, sub="s", topic="events", **options)
            for end in range(BATCH, count + 1, BATCH):
                receiver.wait_for(end)
                cursor = re.findall(rb'"cursor":"([^"]+)"', receiver.last_bytes())[-1].decode()
                send_ws(receiver.connection, op="ack", id=end + 1, sub="s", upTo=cursor)
            receiver.read_until(b'"op":"ok","id":%d' % (count + 1))
            return receiver.reads

        with timed(figures, "store_batches", server.pid, count):
            for batch in batches:
                request("POST", "topics/events/events", batch)
        for read in (replay_sse, replay_ws, replay_tcp, replay_history, group_ws):
            if read.__name__ in selected:
                with timed(figures, read.__name__, server.pid, count):
                    received = read()
                check(received, count)
    return figures


def resp(*arguments: bytes) -> bytes:
    return b"*%d\r\n%s" % (len(arguments), b"".join(b"$%d\r\n%s\r\n" % (len(each), each) for each in arguments))


def stored_redis(bodies: list[bytes]) -> Figures:
    def config(port: int) -> str:
        return f'bind 127.0.0.1\nport {port}\nsave ""\nappendonly yes\nauto-aof-rewrite-percentage 0\n'

    figures: Figures = {}
    count = len(bodies)
    ids = [b"%d-0" % number for number in range(1, count + 1)]
    adds = chunks([resp(b"XADD", b"events", key, b"data", body) for key, body in zip(ids, bodies, strict=True)], BATCH)
    with start_peer(["redis-server", "config"], config) as server:
        connection = server.connect()
        answers = Receiver(connection, b"$")
        with timed(figures, "store", server.pid, count):
            for index, batch in enumerate(adds, 1):
                connection.sendall(batch)
                answers.wait_for(index * BATCH)
        connection.sendall(resp(b"XGROUP", b"CREATE", b"events", b"g", b"0"))
        answers.read_until(b"+OK\r\n")
        size = b"%d" % BATCH
        for name in ("range", "group"):
            receiver = Receiver(connection)
            with timed(figures, name, server.pid, count):
                for start in range(0, count, BATCH):
                    read = resp(b"XREADGROUP", b"GROUP", b"g", b"m", b"COUNT", size, b"STREAMS", b"events", b">")
                    page = resp(b"XRANGE", b"events", ids[start], b"+", b"COUNT", size)
                    connection.sendall(read if name == "group" else page)
                    receiver.wait_for(start + BATCH)
                    if name == "group":
                        connection.sendall(resp(b"XACK", b"events", b"g", *ids[start : start + BATCH]))
                        receiver.read_until(b":%s\r\n" % size)
            check(receiver.finish(count), count)
    return figures


def report(name: str, runs: dict[str, list[Figures]], peer: str, peer_name: str, target: float) -> None:
    cpu = {}
    for server, figures in runs.items():
        values = [each[key] for each in figures if (key := peer_name if server == peer else name) in each]
        if values:
            cpu[server] = statistics.median(values)
            print(json.dumps({"path": name, "server": server, "cpu_us_per_message": round(cpu[server], 2)}))
    if peer in cpu:
        ratio = cpu["framegate"] / cpu[peer]
        print(json.dumps({"path": name, "cpu_ratio": round(ratio, 2), "at_most": target, "met": ratio <= target}))


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/bench/run event-path", description=__doc__)
    parser.add_argument("binary", help=argparse.SUPPRESS)
    parser.add_argument("--peer", choices=["nats", "redis"], action="append", default=[])
    parser.add_argument("--baseline", action="append", default=[], help="another framegate binary")
    parser.add_argument("--only", default="", help="a regular expression for the names of workloads")
    parser.add_argument("--count", type=int, default=500_000, help="deliveries per run")
    parser.add_argument("--runs", type=int, default=3)
    parser.add_argument("--nested", action="store_true", help="fill the bodies with small values, not one string")
    options = parser.parse_args()
    if options.count < BATCH or options.count % BATCH or options.runs < 1:
        parser.error(f"expected a --count that is a multiple of {BATCH}, and at least one run")
    binaries = {"framegate": options.binary} | {path: path for path in options.baseline}
    binaries = {server: str(Path(path).resolve()) for server, path in binaries.items()}
    bodies = [make_body(number, options.nested) for number in range(options.count)]
    for name, subscribers, is_stored, target in (each for each in LIVE if re.search(options.only, each[0])):
        load = (name, bodies[: options.count // subscribers], subscribers, is_stored)
        runs: dict[str, list[Figures]] = {server: [] for server in [*binaries, "nats"]}
        for _ in range(options.runs):
            for server, binary in binaries.items():
                runs[server].append(live_framegate(binary, *load))
            runs["nats"] += [live_nats(*load)] if "nats" in options.peer else []
        report(name, runs, "nats", name, target)
    selected = [name for name in STORED if re.search(options.only, name)]
    runs = {server: [] for server in [*binaries, "redis"]}
    for _ in range(options.runs if selected else 0):
        for server, binary in binaries.items():
            runs[server].append(stored_framegate(binary, bodies, selected))
        runs["redis"] += [stored_redis(bodies)] if "redis" in options.peer else []
    for name in selected:
        report(name, runs, "redis", *STORED[name])


if __name__ == "__main__":
    main()
