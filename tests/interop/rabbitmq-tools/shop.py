"""Moves a small shop out of a real RabbitMQ with one command."""

import itertools
import json
import os
import subprocess
from typing import Any

import pika
from brokers import DEADLINE_S, PASSWORD, USER, Broker
from tools import connect

VHOST = "moving-shop"
COUNT = 20
DELAY = {"x-message-ttl": 600_000, "x-dead-letter-exchange": "shop"}
QUEUES: dict[str, dict[str, Any]] = {
    "orders": {"x-queue-type": "quorum", "x-dead-letter-exchange": "", "x-dead-letter-routing-key": "orders.dead"},
    "orders.dead": {"x-queue-type": "quorum"},
    "orders.retry": DELAY,
    "invoices": {"x-max-priority": 5},
    "carts": {"x-message-ttl": 86_400_000},
    "mail": {},
    "events": {"x-queue-type": "stream"},
}


def fill(peer: Broker) -> None:
    peer.call("PUT", f"vhosts/{VHOST}")
    peer.call("PUT", f"policies/{VHOST}/day", {"pattern": "^mail$", "definition": {"message-ttl": 86_400_000}})
    with connect(peer, VHOST) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("shop", "direct", durable=True)
        channel.exchange_declare("local", "x-local-random", durable=True)
        channel.exchange_bind("local", "shop", "to.local")
        # Celery declares 28 such queues for its countdowns, and most of them are empty.
        channel.queue_declare("celery_delayed_0", durable=True, arguments={**DELAY, "x-queue-type": "quorum"})
        for queue, arguments in QUEUES.items():
            channel.queue_declare(queue, durable=True, arguments=arguments)
            channel.queue_bind(queue, "shop", f"to.{queue}")
            for number in range(COUNT):
                channel.basic_publish("shop", f"to.{queue}", b"%d" % number, pika.BasicProperties(delivery_mode=2))


def move(broker: Broker, peer: Broker) -> subprocess.CompletedProcess[str]:
    ports = {listener["protocol"]: listener["port"] for listener in broker.call("GET", "overview")["listeners"]}
    command = [os.environ["FRAMEGATE_BIN"], "import", "rabbitmq", "--move-messages", "--json", "--vhost", VHOST]
    command += ["--from", f"http://{USER}@127.0.0.1:{peer.http_port}", "--url", f"127.0.0.1:{ports['http/framegate']}"]
    env = {**os.environ, "FRAMEGATE_REMOTE_PASSWORD": PASSWORD, "NO_PROXY": "*"}
    return subprocess.run(command, env=env, capture_output=True, text=True, timeout=DEADLINE_S, check=False)


def assert_complete(broker: Broker, queue: str) -> None:
    arguments = {"x-stream-offset": "first"} if queue == "events" else None
    with connect(broker, VHOST) as connection:
        channel = connection.channel()
        assert channel.queue_declare(queue, passive=True).method.message_count == COUNT, queue
        channel.basic_qos(prefetch_count=COUNT)
        deliveries = itertools.islice(channel.consume(queue, arguments=arguments, inactivity_timeout=DEADLINE_S), COUNT)
        arrived = [(method.exchange, method.routing_key, int(body)) for method, _, body in deliveries]
    assert arrived == [("shop", f"to.{queue}", number) for number in range(COUNT)], f"{queue}: {arrived}"


def shop_moves_with_one_command(broker: Broker, peer: Broker) -> None:
    peer.wait_until_ready()
    fill(peer)
    result = move(broker, peer)
    assert result.returncode == 0, result.stdout + result.stderr
    moved = {row["queue"]: row["moved"] for row in json.loads(result.stdout)["queues"]}
    assert moved == {**dict.fromkeys(QUEUES, COUNT), "celery_delayed_0": 0}, moved
    for queue in QUEUES:
        assert_complete(broker, queue)
    assert broker.call("GET", f"queues/{VHOST}/orders.dead")["delivery_limit"] == 20
    for risk, queue in (("arrive late", "orders.retry"), ("BCC", "orders.retry"), ("older than the policy", "mail")):
        lines = [line for line in result.stderr.splitlines() if risk in line]
        assert len(lines) == 1 and f'"{queue}"' in lines[0], result.stderr
    assert "celery_delayed_0" not in result.stderr, result.stderr
    assert f'exchange "local" in vhost "{VHOST}": skipped with its bindings' in result.stderr, result.stderr
