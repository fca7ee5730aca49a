"""Declares, lists and deletes objects with rabbitmqadmin v2, which decodes every response into strict types."""

import os
import shlex
import socket
import struct
import subprocess
import sys
import tempfile

import brokers

# Each command, and a text that its output must contain.
COMMANDS = [
    ("declare vhost --name shop --default-queue-type quorum", ""),
    ("declare user --name ann --password example-ann --tags monitoring", ""),
    ("declare user --name idle --password example-idle", ""),
    ("declare permissions --username ann --configure ^ann --read .* --write ^ann", ""),
    ("declare queue --name orders --type quorum --durable true", ""),
    ("declare queue --name mail --type classic --durable true --arguments '{\"x-max-length\":5}'", ""),
    ("declare stream --name audit --expiration 7D", ""),
    ("declare exchange --name events --type topic --durable true", ""),
    ("declare binding --source events --destination-type queue --destination orders --routing-key order.#", ""),
    ("declare policy --name short --pattern ^mail --apply-to queues --definition '{\"message-ttl\":60000}'", ""),
    ("declare operator_policy --name cap --pattern ^mail --apply-to queues --definition '{\"max-length\":9}'", ""),
    ("declare vhost_limit --name max-queues --value 50", ""),
    ("declare user_limit --username ann --name max-channels --value 7", ""),
    ("publish message --exchange events --routing-key order.new --payload teapot", ""),
    ("get messages --queue orders", "teapot"),
    ("show overview", "framegate"),
    ("show churn", "Queues and streams created"),
    ("list nodes", "basic"),
    ("list users", "ann"),
    ("list vhosts", "shop"),
    ("list permissions", "^ann"),
    ("list connections", "AMQP 0-9-1"),
    ("list user_connections --username admin", "127.0.0.1"),
    ("list channels", "running"),
    ("list consumers", "worker"),
    ("list queues", "orders"),
    ("list exchanges", "events"),
    ("list bindings", "order.#"),
    ("list parameters", "max-queues"),
    ("list policies", "message-ttl"),
    ("list operator_policies", "max-length"),
    ("list vhost_limits", "max-queues"),
    ("list user_limits", "max-channels"),
    ("list feature_flags", "stream_queue"),
    ("list deprecated_features", ""),
    ("list deprecated_features_in_use", ""),
    ("queues show --name orders", "quorum"),
    ("streams list", "audit"),
    ("global_parameters list", "cluster_name"),
    ("feature_flags enable_all", ""),
    ("health_check local_alarms", ""),
    ("health_check cluster_wide_alarms", ""),
    ("health_check node_is_quorum_critical", ""),
    ("health_check protocol_listener --protocol amqp", ""),
    ("definitions export --file all.json", ""),
    ("definitions export --stdout --transformations exclude_users", "orders"),
    ("definitions export_from_vhost --stdout", "orders"),
    ("purge queue --name orders", ""),
    ("delete binding --source events --destination-type queue --destination orders --routing-key order.#", ""),
    ("delete queue --name orders", ""),
    ("delete stream --name audit", ""),
    ("delete exchange --name events", ""),
    ("delete policy --name short", ""),
    ("delete user --name ann", ""),
    ("delete vhost --name shop", ""),
    ("definitions import --file all.json", ""),
    ("list bindings", "order.#"),
]
# These must fail with a report of the server's answer, not with a decoding error.
FAILING = [
    ("health_check port_listener --port 1", "No active listener"),
    ("health_check protocol_listener --protocol stomp", "No active listener"),
]


def consume(broker: brokers.Broker) -> socket.socket:
    """Opens an AMQP connection with a channel and a consumer, so that the lists have rows."""

    def short(text: str) -> bytes:
        return bytes([len(text)]) + text.encode()

    broker.call("PUT", "queues/%2F/work", {})
    login = f"\0{brokers.USER}\0{brokers.PASSWORD}".encode()
    client = socket.create_connection(("127.0.0.1", broker.amqp_port))
    client.sendall(b"AMQP\0\0\x09\x01")
    for channel, method, arguments in [
        (0, (10, 11), bytes(4) + short("PLAIN") + struct.pack(">I", len(login)) + login + short("en_US")),
        (0, (10, 31), struct.pack(">HIH", 10, 131072, 0)),
        (0, (10, 40), short("/") + bytes(2)),
        (1, (20, 10), bytes(1)),
        (1, (60, 20), bytes(2) + short("work") + short("worker") + bytes(5)),
    ]:
        payload = struct.pack(">HH", *method) + arguments
        client.sendall(struct.pack(">BHI", 1, channel, len(payload)) + payload + b"\xce")
    brokers.wait_for("the consumer", lambda: broker.call("GET", "consumers"))
    return client


def main() -> int:
    failed = 0
    with brokers.framegate() as broker, tempfile.TemporaryDirectory() as home:
        broker.wait_until_ready()
        tool = [os.environ["RABBITMQADMIN"], "--host", "127.0.0.1", "--port", str(broker.http_port)]
        tool += ["--username", brokers.USER, "--password", brokers.PASSWORD, "--vhost", "/", "--non-interactive"]
        with consume(broker):
            for command, expected in COMMANDS + FAILING:
                result = subprocess.run(
                    tool + shlex.split(command),
                    cwd=home,
                    env={"HOME": home},
                    capture_output=True,
                    text=True,
                    timeout=brokers.DEADLINE_S,
                    check=False,
                )
                output = result.stdout + result.stderr
                if (result.returncode != 0) != ((command, expected) in FAILING) or expected not in output:
                    failed += 1
                    print(f"FAILED {command}: exit code {result.returncode}\n{output}")
    print(f"{len(COMMANDS) + len(FAILING) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
