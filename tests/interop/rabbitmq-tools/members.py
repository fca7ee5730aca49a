"""Compares the members of the management API's responses with those of a real RabbitMQ."""

import contextlib
from collections.abc import Iterator
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

import pika
from brokers import USER, Broker, wait_for
from tools import connect

TABLE = Path(__file__).with_name("members.txt")
VHOST = "members"


def read_table() -> dict[str, list[str]]:
    """Returns each path with the patterns of the members that framegate omits."""
    table: dict[str, list[str]] = {}
    patterns: list[str] = []
    for line in TABLE.read_text().splitlines():
        words = line.partition("#")[0].split()
        if line.startswith(" "):
            patterns += words
        elif words:
            patterns = []
            table.update(dict.fromkeys(words, patterns))
    return table


def members(value: Any, prefix: str = "") -> set[str]:
    """Returns the dotted names of all members. The rows of a list are merged."""
    if isinstance(value, list):
        return {name for row in value for name in members(row, prefix)}
    if isinstance(value, dict):
        return {name for key, inner in value.items() for name in {prefix + key, *members(inner, f"{prefix}{key}.")}}
    return set()


def missing_members(ours: Any, theirs: Any) -> list[str]:
    """Names a missing object, but not its own members."""
    missing = members(theirs) - members(ours)
    return sorted(name for name in missing if name.rpartition(".")[0] not in missing)


@contextlib.contextmanager
def workload(broker: Broker) -> Iterator[None]:
    """Creates one object of each kind, and traffic, because RabbitMQ omits the statistics of unused objects."""
    policy = {"pattern": "^classic$", "apply-to": "queues", "definition": {"max-length": 100}}
    broker.call("PUT", f"vhosts/{VHOST}")
    broker.call("PUT", f"policies/{VHOST}/p", policy)
    broker.call("PUT", f"operator-policies/{VHOST}/p", policy)
    broker.call("PUT", f"vhost-limits/{VHOST}/max-queues", {"value": 10})
    broker.call("PUT", "users/member", {"password": "example-member", "tags": ""})
    broker.call("PUT", "user-limits/member/max-channels", {"value": 10})
    broker.call("PUT", f"permissions/{VHOST}/member", {"configure": "", "write": "", "read": ""})
    broker.call("PUT", f"topic-permissions/{VHOST}/member", {"exchange": "amq.topic", "write": "", "read": ""})
    with connect(broker, VHOST, USER) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.exchange_declare("events", "direct")
        for kind in ("classic", "quorum", "stream"):
            channel.queue_declare(kind, durable=True, arguments={"x-queue-type": kind})
            channel.queue_bind(kind, "events", "bound")
        for key in ["bound"] * 10 + ["unbound"] * 2:
            channel.basic_publish("events", key, b"0123456789", pika.BasicProperties(timestamp=1_700_000_000))
        with contextlib.suppress(pika.exceptions.UnroutableError):
            channel.basic_publish("events", "unbound", b"", mandatory=True)
        channel.basic_qos(prefetch_count=1)
        next(channel.consume("classic"))
        yield


def has_statistics(broker: Broker) -> bool:
    queues = broker.call("GET", f"queues/{VHOST}")
    exchange = broker.call("GET", f"exchanges/{VHOST}/events")
    return all(queue.get("messages") for queue in queues) and exchange.get("message_stats", {}).get("publish_in") == 13


def responses_have_the_members_of_rabbitmqs(broker: Broker, peer: Broker) -> None:
    peer.wait_until_ready()
    with workload(broker), workload(peer):
        wait_for("the statistics", lambda: has_statistics(broker) and has_statistics(peer))
        unexpected = [
            f"{path}: {name}"
            for path, omitted in read_table().items()
            for name in missing_members(broker.call("GET", path), peer.call("GET", path))
            if not any(fnmatchcase(name, pattern) for pattern in omitted)
        ]
        assert not unexpected, "add these members, or list them in members.txt:\n" + "\n".join(unexpected)
        for path in (
            f"queues/{VHOST}/classic?columns=messages,messages_ready,message_bytes,consumers",
            f"queues/{VHOST}/classic?columns=message_bytes_ready,message_bytes_unacknowledged",
            f"exchanges/{VHOST}/events?columns=message_stats.publish_in,message_stats.publish_out",
        ):
            ours, theirs = broker.call("GET", path), peer.call("GET", path)
            assert ours == theirs, f"{path}: {ours} instead of {theirs}"
