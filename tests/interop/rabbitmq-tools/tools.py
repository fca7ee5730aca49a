"""rabbitmqadmin, Flower, and the requests of KEDA and of kbudde's Prometheus exporter."""

import json
import os
import subprocess
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pika
from brokers import DEADLINE_S, OPENER, PASSWORD, RABBITMQ, USER, Broker, process, wait_for
from celery import Celery
from ports import reserve_port

RABBITMQADMIN = RABBITMQ / "lib/rabbitmq/plugins/rabbitmq_management-4.2.5/priv/www/cli/rabbitmqadmin"


def run_admin(broker: Broker, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, str(RABBITMQADMIN), "-H", "127.0.0.1", "-P", str(broker.http_port)]
    command += ["-u", USER, "-p", PASSWORD, *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=False)


def admin(broker: Broker, *arguments: str) -> str:
    result = run_admin(broker, *arguments)
    assert result.returncode == 0, f"rabbitmqadmin {arguments}: {result.stdout}{result.stderr}"
    return result.stdout


def rows(broker: Broker, *arguments: str) -> Any:
    return json.loads(admin(broker, "--format=raw_json", *arguments))


def connect(broker: Broker, vhost: str, user: str = USER, password: str = PASSWORD) -> pika.BlockingConnection:
    credentials = pika.PlainCredentials(user, password)
    properties = {"connection_name": "interop"}
    return pika.BlockingConnection(
        pika.ConnectionParameters("127.0.0.1", broker.amqp_port, vhost, credentials, client_properties=properties)
    )


def fill(broker: Broker, vhost: str, depths: dict[str, int]) -> None:
    broker.call("PUT", f"vhosts/{vhost}")
    with connect(broker, vhost) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for queue, depth in depths.items():
            channel.queue_declare(queue, durable=True)
            for number in range(depth):
                channel.basic_publish("", queue, str(number).encode())


def rabbitmqadmin_declares_publishes_gets_and_deletes(broker: Broker) -> None:
    admin(broker, "declare", "vhost", "name=a/b")

    def run(*arguments: str) -> str:
        return admin(broker, "--vhost=a/b", *arguments)

    run("declare", "exchange", "name=events", "type=topic")
    run("declare", "queue", "name=orders", 'arguments={"x-max-length":10}')
    run("declare", "queue", "name=paid", "queue_type=quorum")
    run("declare", "binding", "source=events", "destination=orders", "routing_key=order.#")
    properties = {"content_type": "text/plain", "delivery_mode": 2, "headers": {"n": 1, "tags": ["a"]}}
    publish = ("publish", "exchange=events", "payload=teapot", f"properties={json.dumps(properties)}")
    assert run(*publish, "routing_key=order.new") == "Message published\n"
    assert run(*publish, "routing_key=other") == "Message published but NOT routed\n"
    wait_for("the depth", lambda: "orders\t1\n" in run("--format=tsv", "list", "queues"))
    [message] = rows(broker, "--vhost=a/b", "get", "queue=orders")
    assert (message["payload"], message["properties"], message["redelivered"]) == ("teapot", properties, False)
    [message] = rows(broker, "--vhost=a/b", "get", "queue=orders", "count=5", "ackmode=ack_requeue_false")
    assert (message["routing_key"], message["redelivered"]) == ("order.new", True)
    assert rows(broker, "--vhost=a/b", "get", "queue=orders") == []
    assert "events\torders\torder.#\n" in run("--format=tsv", "list", "bindings")
    assert "events\ttopic\n" in run("--format=tsv", "list", "exchanges")
    conflict = run_admin(broker, "--vhost=a/b", "declare", "queue", "name=orders")
    assert "inequivalent arg 'x-max-length' for queue 'orders'" in conflict.stderr, conflict.stderr
    run("purge", "queue", "name=orders")
    binding = ("source=events", "destination_type=queue", "destination=orders", "properties_key=order.%23")
    run("delete", "binding", *binding)
    assert "order.#" not in run("list", "bindings")
    run("delete", "queue", "name=orders")
    run("delete", "exchange", "name=events")
    assert rows(broker, "--vhost=a/b", "list", "queues", "name", "type") == [{"name": "paid", "type": "quorum"}]
    admin(broker, "delete", "vhost", "name=a/b")
    assert "a/b" not in admin(broker, "list", "vhosts")


def rabbitmqadmin_manages_users_policies_and_limits(broker: Broker) -> None:
    admin(broker, "declare", "vhost", "name=team")
    admin(broker, "declare", "user", "name=ann", "password=example-ann", "tags=management,policymaker")
    admin(broker, "declare", "permission", "vhost=team", "user=ann", "configure=^ann", "write=.*", "read=.*")
    assert {"name": "ann", "tags": ["management", "policymaker"]} in rows(broker, "list", "users", "name", "tags")
    assert {"user": "ann", "configure": "^ann"} in rows(broker, "list", "permissions", "user", "configure")
    with connect(broker, "team", "ann", "example-ann") as connection:
        connection.channel().queue_declare("ann.work", durable=True)
    for kind, length in (("policy", 5), ("operator_policy", 3)):
        definition = f'definition={{"max-length":{length}}}'
        admin(broker, "--vhost=team", "declare", kind, "name=cap", "pattern=work", definition, "apply-to=queues")
    assert {"vhost": "team", "name": "cap"} in rows(broker, "list", "policies", "vhost", "name")
    assert {"vhost": "team", "name": "cap"} in rows(broker, "list", "operator_policies", "vhost", "name")
    column = "effective_policy_definition.max-length"
    expected = [{"effective_policy_definition": {"max-length": 3}}]
    wait_for("the policy", lambda: rows(broker, "--vhost=team", "list", "queues", column) == expected)
    admin(broker, "declare", "vhost_limit", "vhost=team", "name=max-queues", "value=1")
    assert {"vhost": "team", "value": {"max-queues": 1}} in rows(broker, "list", "vhost_limits")
    assert "team" in admin(broker, "list", "parameters")
    admin(broker, "--vhost=team", "delete", "policy", "name=cap")
    admin(broker, "delete", "permission", "vhost=team", "user=ann")
    admin(broker, "delete", "user", "name=ann")
    assert "ann" not in admin(broker, "list", "users", "name")


def rabbitmqadmin_finds_and_closes_a_connection(broker: Broker) -> None:
    fill(broker, "stuck", {"work": 1})
    connection = connect(broker, "stuck")
    connection.channel().basic_consume("work", lambda *_: None, consumer_tag="worker")
    [consumer] = wait_for("the consumer", lambda: rows(broker, "--vhost=stuck", "list", "consumers"))
    assert (consumer["consumer_tag"], consumer["queue"]) == ("worker", {"name": "work", "vhost": "stuck"})
    name = consumer["channel_details"]["connection_name"]
    columns = ("name", "client_properties.connection_name")
    expected = {"name": name, "client_properties": {"connection_name": "interop"}}
    wait_for("the connection", lambda: expected in rows(broker, "list", "connections", *columns))
    wait_for("the channel", lambda: f"{name} (1)" in admin(broker, "list", "channels"))
    admin(broker, "close", "connection", f"name={name}")
    try:
        connection.sleep(DEADLINE_S)
        raise AssertionError("the connection stayed open")
    except pika.exceptions.ConnectionClosedByBroker as error:
        assert error.reply_code == 320, error


def rabbitmqadmin_shows_the_server(broker: Broker) -> None:
    header, values = (line.split("\t") for line in admin(broker, "--format=tsv", "show", "overview").splitlines())
    assert dict(zip(header, values, strict=True))["object_totals.queues"].isdigit()
    [node] = rows(broker, "list", "nodes", "name", "type", "mem_used")
    assert node["type"] == "disc" and node["mem_used"] > 0, node


def rabbitmqadmin_copies_a_vhost(broker: Broker) -> None:
    fill(broker, "original", {"kept": 0})
    admin(broker, "declare", "vhost", "name=copy")
    with tempfile.TemporaryDirectory() as directory:
        admin(broker, "--vhost=original", "export", f"{directory}/vhost.json")
        admin(broker, "--vhost=copy", "import", f"{directory}/vhost.json")
    assert rows(broker, "--vhost=copy", "list", "queues", "name") == [{"name": "kept"}]


def flower_reports_queue_lengths(broker: Broker) -> None:
    broker.call("PUT", "vhosts/tasks")
    url = f"amqp://{USER}:{PASSWORD}@127.0.0.1:{broker.amqp_port}/tasks"
    with Celery(broker=url) as app:
        for _ in range(3):
            app.send_task("add")
    port = reserve_port()
    command = [sys.executable, "-m", "celery", "--broker", url, "flower", "--address=127.0.0.1", f"--port={port}"]
    command.append(f"--broker-api=http://{USER}:{PASSWORD}@127.0.0.1:{broker.http_port}/api/")

    def has_three_tasks() -> bool:
        with OPENER.open(f"http://127.0.0.1:{port}/api/queues/length", timeout=DEADLINE_S) as response:
            queues = json.load(response)["active_queues"]
        return [(queue["name"], queue.get("messages")) for queue in queues] == [("celery", 3)]

    log = Path(os.environ["FRAMEGATE_INTEROP"]) / "flower.log"
    with process(command, log, {"FLOWER_UNAUTHENTICATED_API": "true"}):
        wait_for(f"Flower (see {log})", has_three_tasks)


def keda_reads_depths_and_rates(broker: Broker) -> None:
    fill(broker, "keda", {"jobs.a": 2, "jobs.b": 3, "other": 1})
    queue = broker.call("GET", "queues/keda/jobs.a")
    assert (queue["messages"], queue["messages_ready"], queue["messages_unacknowledged"]) == (2, 2, 0)
    broker.call("POST", "queues/keda/other/get", {"count": 1, "ackmode": "ack_requeue_true", "encoding": "auto"})

    def read_stats() -> Any:
        stats = broker.call("GET", "queues/keda/other").get("message_stats", {})
        return stats.get("deliver_get") == 1 and stats

    stats = wait_for("the counters", read_stats)
    assert stats["publish_details"]["rate"] >= 0 and stats["deliver_get_details"]["rate"] >= 0
    search = "queues/keda?page=1&use_regex=true&pagination=false&name={}&page_size=100"
    page = broker.call("GET", search.format("%5Ejobs%5C..%2A"))
    assert page["page_count"] == 1 and [item["messages"] for item in page["items"]] == [2, 3], page
    page = broker.call("GET", search.format("nothing"))
    assert (page["page_count"], page["items"]) == (0, []), page


def exporter_reads_every_list(broker: Broker) -> None:
    fill(broker, "exporter", {"scraped": 2})

    def get(path: str) -> Any:
        return broker.call("GET", f"{path}?sort=", headers={"Accept": "application/bert, application/json;q=0.1"})

    overview = get("overview")
    assert overview["object_totals"]["queues"] >= 1 and overview["queue_totals"]["messages_ready"] >= 2
    assert all(overview[field] for field in ("cluster_name", "node", "rabbitmq_version", "erlang_version"))
    [queue] = (queue for queue in get("queues") if queue["vhost"] == "exporter")
    assert (queue["messages_ready"], queue["consumers"], queue["state"]) == (2, 0, "running")
    assert queue["memory"] >= 0 and queue["message_bytes"] >= 2
    assert any(exchange["name"] == "amq.topic" for exchange in get("exchanges"))
    assert isinstance(get("connections"), list)
    [node] = get("nodes")
    assert node["running"] and node["partitions"] == [] and not node["mem_alarm"] and not node["disk_free_alarm"]
    for field in ("uptime", "mem_used", "mem_limit", "disk_free", "disk_free_limit", "fd_used", "fd_total"):
        assert node[field] > 0, field
    assert broker.call("GET", "aliveness-test/exporter") == {"status": "ok"}


CHECKS: list[Callable[[Broker], None]] = [
    rabbitmqadmin_declares_publishes_gets_and_deletes,
    rabbitmqadmin_manages_users_policies_and_limits,
    rabbitmqadmin_finds_and_closes_a_connection,
    rabbitmqadmin_shows_the_server,
    rabbitmqadmin_copies_a_vhost,
    flower_reports_queue_lengths,
    keda_reads_depths_and_rates,
    exporter_reads_every_list,
]
