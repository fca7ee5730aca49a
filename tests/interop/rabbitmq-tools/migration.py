"""Imports an export of RabbitMQ into framegate, and framegate's export into RabbitMQ."""

import json
from pathlib import Path
from typing import Any

import pika
from brokers import Broker
from tools import admin, connect

SAMPLE = Path(__file__).with_name("definitions.json")
LOGINS = [("/", "guest", "guest"), ("shop", "shop-app", "example-app"), ("shop", "shop-watch", "example-watch")]
SECTIONS = ("users", "permissions", "topic_permissions", "parameters", "policies", "queues", "exchanges", "bindings")
# What RabbitMQ lacks must not keep it from importing the rest.
OWN_OBJECTS: dict[str, list[dict[str, Any]]] = {
    "users": [{"name": "device", "tags": [], "framegate_topic_rules": ["read a.#"]}],
    "queues": [{"vhost": "/", "name": "limited", "framegate_delivery_limit": 3}],
    "framegate_tokens": [{"name": "ci", "scopes": ["read:topic:a"], "secret_sha256": "A" * 43 + "="}],
    "framegate_topics": [{"vhost": "/", "name": "audit", "age_ms_max": 1500}],
    "framegate_bindings": [
        {"vhost": "/", "source": "amq.fanout", "destination": "audit", "destination_type": "topic"},
        {"vhost": "/", "source": "amq.framegate.event", "destination": "limited", "destination_type": "queue"},
    ],
    "framegate_groups": [{"vhost": "/", "topic": "audit", "name": "g"}],
    "framegate_job_queues": [{"vhost": "/", "name": "mail", "concurrency": 2}],
    "framegate_schedules": [{"vhost": "/", "name": "daily", "queue": "mail", "cron": "@daily"}],
    "framegate_routes": [{"vhost": "/", "from": "topic:audit", "to": "jobs:mail"}],
}


def assert_contains_sample(export: Any) -> None:
    sample = json.loads(SAMPLE.read_text())
    for section in SECTIONS:
        for entry in sample[section]:
            is_present = any(entry.items() <= found.items() for found in export[section])
            assert is_present, f"{section} lacks {entry}: {export[section]}"
    metadata = {vhost["name"]: vhost["metadata"] for vhost in export["vhosts"]}
    assert metadata["ledger"]["default_queue_type"] == "quorum", metadata
    assert (metadata["shop"]["description"], metadata["shop"]["tags"]) == ("Example shop", ["example"]), metadata


def assert_users_log_in(broker: Broker) -> None:
    for vhost, user, password in LOGINS:
        connect(broker, vhost, user, password).close()
    for user, password in (("shop-app", "wrong"), ("shop-cert", "")):
        try:
            connect(broker, "shop", user, password).close()
            raise AssertionError(f"{user} logged in with the password {password!r}")
        except pika.exceptions.ProbableAuthenticationError:
            pass


def sample_imports_and_its_users_log_in(broker: Broker) -> None:
    for _ in range(2):
        admin(broker, "import", str(SAMPLE))
    assert_contains_sample(broker.call("GET", "definitions"))
    assert_users_log_in(broker)
    with connect(broker, "shop", "shop-app", "example-app") as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        # Applications redeclare without the x-queue-type that RabbitMQ 4 exports.
        channel.queue_declare("orders.new", durable=True, arguments={"x-max-priority": 5, "x-message-ttl": 86400000})
        channel.basic_publish("shop.events", "order.created", b"teapot", mandatory=True)
        assert channel.basic_get("orders.new", auto_ack=True)[2] == b"teapot"


def export_imports_into_rabbitmq(broker: Broker, peer: Broker) -> None:
    admin(broker, "import", str(SAMPLE))
    # RabbitMQ cannot verify this user's Argon2 hash, but must accept the entry.
    broker.call("PUT", "users/recent", {"password": "example-recent", "tags": "management"})
    broker.call("POST", "definitions", OWN_OBJECTS)
    export = broker.call("GET", "definitions")
    assert OWN_OBJECTS.keys() <= export.keys(), export.keys()
    peer.wait_until_ready()
    peer.call("POST", "definitions", export)
    assert_contains_sample(peer.call("GET", "definitions"))
    assert_users_log_in(peer)
    assert peer.call("GET", "users/recent")["password_hash"] == ""
