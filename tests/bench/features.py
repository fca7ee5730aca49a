"""Times requests for groups, webhooks, jobs and erasure on a server with ten events, and on one with a million."""

import argparse
import contextlib
import http.client
import http.server
import json
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from socket_lines import running
from wait import until
from webhooks import CONFIG

SMALL = 10
BATCH = 1000
KEYS = 1000
DATA = "x" * 256
WAIT_S = 600
TOPIC = "/v1/topics/shop.orders"
WEBHOOK = "/v1/subscriptions/shop"


class Gone(http.server.BaseHTTPRequestHandler):
    """Makes the server disable the webhook, so that every event becomes a dead letter."""

    def do_POST(self) -> None:
        self.rfile.read(int(self.headers["content-length"]))
        self.send_response_only(410)
        self.send_header("content-length", "0")
        self.end_headers()


class Server:
    """Calls a server, and keeps the milliseconds of the calls that have a name."""

    def __init__(self, binary: str, address: str) -> None:
        self.binary = binary
        self.address = address
        self.connection = http.client.HTTPConnection(address, timeout=WAIT_S)
        self.times: dict[str, float] = {}

    @contextlib.contextmanager
    def timed(self, name: str | None) -> Iterator[None]:
        started = time.perf_counter()
        yield
        if name:
            self.times[name] = (time.perf_counter() - started) * 1000

    def call(self, route: str, body: object = None, name: str | None = None) -> Any:
        method, path = route.split()
        is_batch = path.endswith("/events") and method == "POST"
        headers = {"content-type": "application/cloudevents-batch+json" if is_batch else "application/json"}
        content = None if body is None else json.dumps(body)
        with self.timed(name):
            self.connection.request(method, path, content, headers if content else {})
            response = self.connection.getresponse()
            reply = response.read()
        assert response.status < 300, f"{route}: {reply[:300]!r}"
        return json.loads(reply) if reply else None

    def command(self, arguments: str) -> None:
        with self.timed(f"framegate {arguments}"):
            command = [self.binary, *arguments.split(), "--url", self.address]
            subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    def fill(self, name: str, path: str, count: int, item: Callable[[int], object]) -> None:
        """Posts `count` items, and times the last batch of ten."""
        for start in range(0, count - SMALL, BATCH):
            self.call(f"POST {path}", [item(number) for number in range(start, min(start + BATCH, count - SMALL))])
        self.call(f"POST {path}", [item(number) for number in range(count - SMALL, count)], name)


def groups(server: Server, start: str) -> None:
    server.call(f"GET {TOPIC}/cursor", name="cursor of a topic")
    server.call("GET /v1/topics/shop.*/cursor", name="cursor of a pattern")
    server.call(f"GET {TOPIC}/history?from={start}&limit=10", name="history from a cursor")
    for name, path in [
        ("pull from a group on a pattern", "/v1/topics/shop.*/events?group=pattern"),
        ("first pull from a group with retries", f"{TOPIC}/events?group=retries&from={start}&maxAttempts=1"),
        ("first pull from an ordered group", f"{TOPIC}/events?group=ordered&from=earliest&distribution=ordered"),
    ]:
        events = server.call(f"GET {path}&max=10&wait=20", name=name)
        server.call("POST /v1/acks", {"nacks": [{"id": event["framegateackid"]} for event in events]})
    server.command("groups")


def webhook(server: Server, count: int) -> None:
    receiver = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Gone)
    threading.Thread(target=receiver.serve_forever, daemon=True).start()
    definition = {"id": "shop", "sink": f"http://127.0.0.1:{receiver.server_port}/", "handshake": False}
    definition["config"] = {"topic": "shop.orders", "from": "earliest"}
    server.call("POST /v1/subscriptions", definition, "create a webhook")
    with server.timed("all events become dead letters"):
        until("the dead letters", lambda: server.call(f"GET {WEBHOOK}/dead-letters?limit=1")["count"] == count, WAIT_S)
    receiver.shutdown()
    page = server.call(f"GET {WEBHOOK}/dead-letters?from=latest&limit=10", name="last page of dead letters")
    server.command("webhooks dead-letters shop")
    server.command("webhooks")
    server.command("problems")
    # The closed receiver counts as unavailable, so what is resent stays pending.
    receiver.server_close()
    server.call(f"POST {WEBHOOK}/enable")
    server.call(f"POST {WEBHOOK}/resend?ref={page['deadLetters'][-1]['ref']}", name="resend one dead letter")
    server.call(f"POST {WEBHOOK}/replay?from=earliest&until=offset:4", name="replay five events")
    server.call(f"POST {WEBHOOK}/dead-letters/resend", name="resend all dead letters")
    server.call(f"POST {WEBHOOK}/resend?ref={page['deadLetters'][-2]['ref']}", name="resend one pending event")
    server.call(f"POST {WEBHOOK}/retry", name="retry now")
    server.call("GET /admin/v1/definitions", name="export the definitions")
    server.call(f"DELETE {WEBHOOK}", name="delete a webhook")


def jobs(server: Server, count: int) -> None:
    delayed = {"data": DATA, "delay": 3_600_000}
    server.fill("add ten jobs", "/v1/queues/mail/jobs", count, lambda n: delayed | {"id": f"j{n}"})
    job = f"/v1/jobs/j{count // 2}"
    server.call(f"GET {job}", name="get a job")
    server.call(f"PATCH {job}", {"delay": 7_200_000}, "reschedule a job")
    server.call("GET /admin/v1/job-queues/mail/jobs?max=10", name="list ten jobs")
    server.command("jobs show j0")
    server.call(f"DELETE {job}", name="cancel a job")


def measure(binary: str, count: int) -> dict[str, float]:
    command = [binary, "--config", "config", "--listen-only", "http=127.0.0.1:0", "--ports-file", "ports"]
    with running(command, f"http.request_timeout_ms = {WAIT_S * 1000}{CONFIG}") as (home, _):
        until("framegate to start", lambda: (home / "ports").exists())
        server = Server(binary, json.loads((home / "ports").read_text())["http"])
        server.call("GET /v1/topics/shop.*/events?group=pattern")
        start = server.call(f"GET {TOPIC}/cursor")["cursor"]
        event = {"type": "order", "data": DATA}
        server.fill("publish ten events", f"{TOPIC}/events", count, lambda n: event | {"partitionkey": f"k{n % KEYS}"})
        groups(server, start)
        webhook(server, count)
        server.call("DELETE /v1/topics?pattern=shop.%23", name="erase a pattern")
        jobs(server, count)
        return server.times


def main() -> None:
    parser = argparse.ArgumentParser(prog="tests/bench/run features", description=__doc__)
    parser.add_argument("binary", help=argparse.SUPPRESS)
    parser.add_argument("--count", type=int, default=1_000_000, help="events and jobs of the large server")
    options = parser.parse_args()
    if options.count < SMALL:
        parser.error(f"invalid --count {options.count}: expected at least {SMALL}")
    small, large = (measure(str(Path(options.binary).resolve()), count) for count in (SMALL, options.count))
    for name, milliseconds in small.items():
        print(json.dumps({"path": name, "small_ms": round(milliseconds, 1), "large_ms": round(large[name], 1)}))


if __name__ == "__main__":
    main()
