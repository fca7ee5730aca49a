"""Migrates a real RabbitMQ while the command and both servers are killed in turn, and accounts for every message."""

import argparse
import contextlib
import json
import os
import re
import socket
import subprocess
import threading
import time
from collections.abc import Iterator

import pika
from brokers import PASSWORD, USER, wait_for
from nodes import Node, running

QUEUES = {"classic.a": "classic", "classic.b": "classic", "quorum.a": "quorum", "quorum.b": "quorum"}
# The default prefetch of a route: what one failure can leave confirmed but not acknowledged.
WINDOW = 1000
# A classic queue writes acknowledgements once it has 2,048 of them, or is idle. No AMQP method makes it write them.
UNWRITTEN_ACKS_MAX = 2047
# Quorum queues add these to a redelivery.
REDELIVERY_HEADERS = ("x-delivery-count", "x-acquired-count")
# A second loopback address, on which proxies can use RabbitMQ's own port numbers.
ALIAS = "127.0.0.2"


class Gate:
    """A proxy that holds new connections while it is closed. Otherwise the move could end during a restart.

    It adds what the server sends on each connection to `recordings`.
    """

    def __init__(self, port: int, address: tuple[str, int], recordings: list[bytearray]) -> None:
        self.listener = socket.create_server(address)
        self.url = f"amqp://{USER}@{address[0]}:{self.listener.getsockname()[1]}"
        self.recordings = recordings
        self.is_open = threading.Event()
        threading.Thread(target=self.accept, args=[port], daemon=True).start()

    def accept(self, port: int) -> None:
        while True:
            client = self.listener.accept()[0]
            self.is_open.wait()
            try:
                server = socket.create_connection(("127.0.0.1", port))
            except OSError:
                client.close()
                continue
            self.recordings.append(recording := bytearray())
            for ends in (client, server, bytearray()), (server, client, recording):
                ends[1].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self.copy, args=ends, daemon=True).start()

    @staticmethod
    def copy(source: socket.socket, target: socket.socket, recording: bytearray) -> None:
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                recording.extend(data)
                target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)


def message(queue: str, number: int) -> tuple[pika.BasicProperties, bytes]:
    headers = {"n": number, "queue": queue, "nested": {"flag": True, "list": [1, "two"]}, "raw": b"\xff\0"}
    properties = pika.BasicProperties(
        content_type="text/plain",
        headers=headers,
        delivery_mode=2,
        correlation_id=f"c{number}",
        message_id=f"{queue}-{number}",
        timestamp=1_700_000_000 + number,
        user_id=USER,
        app_id="migration",
    )
    return properties, f"{queue} {number} ".encode().ljust(256, b".")


def ready(node: Node, queue: str) -> int:
    with node.connect() as connection:
        return int(connection.channel().queue_declare(queue, passive=True).method.message_count)


def read_all(node: Node, queue: str) -> Iterator[tuple[pika.BasicProperties, bytes]]:
    count = ready(node, queue)
    with node.connect() as connection:
        deliveries = connection.channel().consume(queue, auto_ack=True, inactivity_timeout=30)
        for _ in range(count):
            method, properties, body = next(deliveries)
            assert method, f"{queue} has fewer than {count} messages"
            yield properties, body


def verify(node: Node, queue: str, origin: str, count: int, duplicates_max: int) -> list[int]:
    """Checks that first arrivals are complete, in order and unchanged. Returns the numbers of all arrivals.

    A quorum queue puts a returned message behind those that returned earlier, so one that returned twice can be late.
    `verify_delivery_order` checks its position.
    """
    arrivals: list[int] = []
    missing, highest = set(range(count)), -1
    for properties, body in read_all(node, queue):
        number = properties.headers["n"]
        may_be_late = properties.headers.get("x-delivery-count", 0) >= 2
        for name in REDELIVERY_HEADERS:
            properties.headers.pop(name, None)
        original, original_body = message(origin, number)
        assert (vars(properties), body) == (vars(original), original_body), f"{queue}: {properties} {body!r}"
        if number in missing and number < highest:
            assert may_be_late, f"{queue}: message {highest} arrived before {number}"
            print(f"{node.name} {queue}: message {number} returned repeatedly, and arrived after {highest}")
        missing.discard(number)
        highest = max(highest, number)
        arrivals.append(number)
    assert not missing, f"{queue}: {len(missing)} of {count} messages are missing"
    duplicates = len(arrivals) - count
    print(f"{node.name} {queue}: all {count} messages unchanged, {duplicates} duplicates")
    assert duplicates <= duplicates_max, f"{queue}: expected at most {duplicates_max} duplicates"
    return arrivals


def verify_delivery_order(queue: str, arrivals: list[int], recordings: list[bytearray]) -> None:
    """Checks that the arrivals are exactly RabbitMQ's deliveries on one connection after another.

    A kill may cut off the last deliveries of a connection.
    """
    body = re.compile(rf"{re.escape(queue)} (\d+) \.".encode())
    # The positions in `arrivals` at which the next connection can start. Redeliveries make that ambiguous.
    starts = {0}
    for recording in recordings:
        deliveries = [int(number) for number in body.findall(recording)]
        for start in list(starts):
            for position, number in enumerate(deliveries, start):
                if position == len(arrivals) or arrivals[position] != number:
                    break
                starts.add(position + 1)
    matched = max(starts)
    assert matched == len(arrivals), f"{queue}: message {arrivals[matched]} at {matched} is not in RabbitMQ's order"
    print(f"{queue}: all {matched} arrivals in RabbitMQ's delivery order")


def surplus(rabbit: Node, gateway: Node, each: int) -> dict[str, int]:
    """Returns how many more messages each queue has in both servers together than were published, at rest."""
    readings: list[dict[str, int]] = []

    def is_stable() -> bool:
        time.sleep(0.4)
        readings.append({queue: ready(rabbit, queue) + ready(gateway, queue) - each for queue in QUEUES})
        return readings[-2:] == [readings[-1]] * 2 and min(readings[-1].values()) >= 0

    wait_for("every message to be in one of the servers", is_stable)
    return readings[-1]


def migrate(rabbit: Node, gateway: Node, each: int, recordings: list[bytearray]) -> dict[str, int]:
    """Runs the command until it succeeds. Returns the duplicates that the kills have caused in each queue."""
    total, repeated = each * len(QUEUES), dict.fromkeys(QUEUES, 0)
    command = [os.environ["FRAMEGATE_BIN"], "import", "rabbitmq", "--move-messages", "--json", "--user", USER]
    command += ["--from", f"http://{USER}@{ALIAS}:{rabbit.api_port}", "--url", f"127.0.0.1:{gateway.api_port}"]
    env = {**os.environ, "FRAMEGATE_PASSWORD": PASSWORD, "FRAMEGATE_REMOTE_PASSWORD": PASSWORD, "NO_PROXY": "*"}

    gate = Gate(rabbit.amqp_port, ("127.0.0.1", 0), recordings)
    # Without --broker-url, the routes connect to the host of --from.
    Gate(rabbit.api_port, (ALIAS, rabbit.api_port), []).is_open.set()
    Gate(rabbit.amqp_port, (ALIAS, rabbit.amqp_port), recordings).is_open.set()

    def arrived() -> int:
        return sum(queue["ready"] for queue in gateway.call("GET", "/admin/v1/queues")["queues"])

    def wait_for_share(share: float) -> None:
        """Polls quickly, because the move is fast. A kill after its end would prove nothing."""
        before, deadline = arrived(), time.monotonic() + 90
        gate.is_open.set()
        while (count := arrived()) <= max(before, share * total):
            assert time.monotonic() < deadline, f"no progress beyond {count} messages"
            time.sleep(0.005)
        gate.is_open.clear()
        assert count < total, "the move ended before the kill; use more messages"

    subprocess.run([*command, "--dry-run"], env=env, check=True, stdout=subprocess.DEVNULL)
    assert arrived() == 0, "the dry run moved messages"
    victims = [gateway, rabbit, gateway, rabbit]
    client = subprocess.Popen([*command, "--broker-url", gate.url], env=env, stdout=subprocess.PIPE)
    try:
        for index, victim in enumerate(victims):
            wait_for_share(0.15 * (index + 1))
            victim.kill()
            print(f"killed {victim.name}")
            if index == 2:
                client.kill()
                client.wait()
                print("killed the command")
            victim.start()
            victim.wait_until_ready()
            before, repeated = repeated, surplus(rabbit, gateway, each)
            added = {queue: repeated[queue] - before[queue] for queue in QUEUES}
            print(f"messages that will be repeated: {added}")
            for queue, kind in QUEUES.items():
                unwritten = UNWRITTEN_ACKS_MAX if victim is rabbit and kind == "classic" else 0
                assert added[queue] <= WINDOW + unwritten, f"{queue}: the kill repeats more than the window"
        # The second run finds RabbitMQ's port by itself.
        client = subprocess.Popen(command, env=env, stdout=subprocess.PIPE)
        output = client.communicate(timeout=150)[0]
    finally:
        client.kill()
    assert client.returncode == 0, output
    results = {row["queue"]: row["result"] for row in json.loads(output)["queues"]}
    assert results == dict.fromkeys(QUEUES, "drained"), results
    assert gateway.call("GET", "/admin/v1/routes")["routes"] == []
    return repeated


def route_back(rabbit: Node, gateway: Node, count: int) -> None:
    """Sends messages to a quorum queue of RabbitMQ, and kills framegate halfway."""
    gateway.call("POST", "/admin/v1/queues", {"name": "back"})
    gateway.fill("back", (message("back", number) for number in range(count)))
    route = {"name": "back", "from": "queue:back", "to": "queue:quorum.a", "to_url": rabbit.url, "until_empty": True}
    gateway.call("POST", "/admin/v1/routes", route)
    wait_for("the first messages", lambda: gateway.call("GET", "/admin/v1/routes/back")["forwarded"])
    gateway.kill()
    gateway.start()
    wait_for("the route to finish", lambda: gateway.call("GET", "/admin/v1/routes/back")["state"] == "finished")
    verify(rabbit, "quorum.a", "back", count, WINDOW)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--count", type=int, default=100_000, help="messages in all queues together")
    each = parser.parse_args().count // len(QUEUES)
    started = time.monotonic()
    with running("rabbitmq") as rabbit, running("framegate") as gateway:
        rabbit.wait_until_ready()
        gateway.wait_until_ready()
        for queue, kind in QUEUES.items():
            rabbit.call("PUT", f"/api/queues/%2F/{queue}", {"durable": True, "arguments": {"x-queue-type": kind}})
            rabbit.fill(queue, (message(queue, number) for number in range(each)))
        recordings: list[bytearray] = []
        repeated = migrate(rabbit, gateway, each, recordings)
        left = {queue: ready(rabbit, queue) for queue in QUEUES}
        assert not any(left.values()), f"left in RabbitMQ: {left}"
        duplicates = 0
        for queue in QUEUES:
            arrivals = verify(gateway, queue, queue, each, repeated[queue])
            verify_delivery_order(queue, arrivals, recordings)
            duplicates += len(arrivals) - each
        route_back(rabbit, gateway, each)
        assert PASSWORD not in (gateway.home / "log").read_text(), "the log contains the password"
    seconds = time.monotonic() - started
    print(f"ok: {each * len(QUEUES)} messages, {duplicates} duplicates, {seconds:.0f} s")


if __name__ == "__main__":
    main()
