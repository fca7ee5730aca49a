"""Checks that framegate serves RabbitMQ's routes for nodes and health checks, which monitoring agents request."""

import re
import subprocess
from fnmatch import fnmatchcase

from brokers import DEADLINE_S, RABBITMQ, Broker

PREFIXES = ("nodes", "health")
OMITTED = (
    # Erlang's tables, and the shares of Erlang's kinds of memory.
    "nodes/:node/memory/*",
    # The queues of a vhost have one leader, and their names are unknown while it is missing.
    "health/checks/quorum-queues-without-elected-leaders/*/pattern/:pattern",
    # At framegate's limit, the request for the check would wait like any other new connection.
    "health/checks/below-node-connection-limit",
    # A cluster has no target size.
    "health/checks/reached-target-cluster-size",
)
PRINT_ROUTES = '[io:format("~s~n", [Path]) || {Path, _, _} <- rabbit_mgmt_dispatcher:dispatcher()], halt().'


def rabbitmq_routes() -> list[str]:
    """Reads the route table of the installed management plugin."""
    (plugin,) = RABBITMQ.glob("lib/rabbitmq/plugins/rabbitmq_management-*/ebin")
    command = [f"{RABBITMQ}/bin/erl", "-noshell", "-pa", str(plugin), "-eval", PRINT_ROUTES]
    output = subprocess.run(command, capture_output=True, text=True, timeout=DEADLINE_S, check=True).stdout
    return [path.strip("/") for path in output.split()]


def routes_for_nodes_and_health_checks_answer(broker: Broker) -> None:
    values = {
        "node": broker.call("GET", "nodes")[0]["name"],
        "vhost": "%2F",
        "pattern": "q",
        "filter": "q",
        "port": str(broker.amqp_port),
        "protocols": "amqp",
        "within": "1",
        "unit": "days",
    }
    routes = [route for route in rabbitmq_routes() if route.startswith(PREFIXES)]
    assert "nodes/:node/memory" in routes, routes
    wrong = []
    for route in routes:
        expected = 404 if any(fnmatchcase(route, pattern) for pattern in OMITTED) else 200
        status, _ = broker.request("GET", re.sub(r":(\w+)", lambda name: values[name[1]], route))
        if status != expected:
            wrong.append(f"{route}: {status} instead of {expected}")
    assert not wrong, "serve these routes, or list them in OMITTED:\n" + "\n".join(wrong)
    # Telegraf drops a node whose memory has no total.
    assert broker.call("GET", f"nodes/{values['node']}/memory")["memory"]["total"]["rss"] > 0
