"""Migrates a real RabbitMQ while the command and both servers are killed in turn, and accounts for every message."""

import argparse
import json
import os
import subprocess
import time
from collections.abc import Iterator

import pika
from brokers import PASSWORD, USER, wait_for
from nodes import Node, running

QUEUES = {"classic.a": "classic", "classic.b": "classic", "quorum.a": "quorum", "quorum.b": "quorum"}
# The default prefetch of a route: what one failure can leave confirmed but not acknowledged.
WINDOW = 1000
# Quorum queues add these to a redelivery.
REDELIVERY_HEADERS = ("x-delivery-count", "x-acquired-count")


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


def verify(node: Node, queue: str, origin: str, count: int, failures: int) -> int:
    """Checks that first arrivals are complete, in order and unchanged. Returns the number of duplicates."""
    expected = duplicates = 0
    for properties, body in read_all(node, queue):
        number = properties.headers["n"]
        for name in REDELIVERY_HEADERS:
            properties.headers.pop(name, None)
        original, original_body = message(origin, number)
        assert (vars(properties), body) == (vars(original), original_body), f"{queue}: {properties} {body!r}"
        assert number <= expected, f"{queue}: message {number} arrived before {expected}"
        if number == expected:
            expected += 1
        else:
            duplicates += 1
    assert expected == count, f"{queue}: {expected} of {count} messages arrived"
    print(f"{node.name} {queue}: all {count} messages in order and unchanged, {duplicates} duplicates")
    assert duplicates <= failures * WINDOW, f"{queue}: more than {WINDOW} duplicates for each of {failures} failures"
    return duplicates


def migrate(rabbit: Node, gateway: Node, total: int) -> int:
    """Runs the command until it succeeds. Returns the number of server kills."""
    command = [os.environ["FRAMEGATE_BIN"], "import", "rabbitmq", "--move-messages", "--json", "--user", USER]
    command += ["--from", f"http://{USER}@127.0.0.1:{rabbit.api_port}", "--url", f"127.0.0.1:{gateway.api_port}"]
    env = {**os.environ, "FRAMEGATE_PASSWORD": PASSWORD, "FRAMEGATE_REMOTE_PASSWORD": PASSWORD, "NO_PROXY": "*"}

    def arrived() -> int:
        return sum(queue["ready"] for queue in gateway.call("GET", "/admin/v1/queues")["queues"])

    def wait_for_share(share: float) -> None:
        """Polls quickly, because the move is fast. A kill after its end would prove nothing."""
        before, deadline = arrived(), time.monotonic() + 90
        while (count := arrived()) <= max(before, share * total):
            assert time.monotonic() < deadline, f"no progress beyond {count} messages"
            time.sleep(0.005)
        assert count < total, "the move ended before the kill; use more messages"

    subprocess.run([*command, "--dry-run"], env=env, check=True, stdout=subprocess.DEVNULL)
    assert arrived() == 0, "the dry run moved messages"
    victims = [gateway, rabbit, gateway, rabbit]
    client = subprocess.Popen(command, env=env, stdout=subprocess.PIPE)
    try:
        for index, victim in enumerate(victims):
            wait_for_share(0.1 * (index + 1))
            victim.kill()
            print(f"killed {victim.name}")
            if index == 2:
                client.kill()
                client.wait()
                print("killed the command")
            victim.start()
            victim.wait_until_ready()
        client = subprocess.Popen(command, env=env, stdout=subprocess.PIPE)
        output = client.communicate(timeout=150)[0]
    finally:
        client.kill()
    assert client.returncode == 0, output
    results = {row["queue"]: row["result"] for row in json.loads(output)["queues"]}
    assert results == dict.fromkeys(QUEUES, "drained"), results
    assert gateway.call("GET", "/admin/v1/routes")["routes"] == []
    return len(victims)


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
    verify(rabbit, "quorum.a", "back", count, 1)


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
        kills = migrate(rabbit, gateway, each * len(QUEUES))
        left = {queue: ready(rabbit, queue) for queue in QUEUES}
        assert not any(left.values()), f"left in RabbitMQ: {left}"
        duplicates = sum(verify(gateway, queue, queue, each, kills) for queue in QUEUES)
        route_back(rabbit, gateway, each)
        assert PASSWORD not in (gateway.home / "log").read_text(), "the log contains the password"
    seconds = time.monotonic() - started
    print(f"ok: {each * len(QUEUES)} messages, {kills} kills, {duplicates} duplicates, {seconds:.0f} s")


if __name__ == "__main__":
    main()
