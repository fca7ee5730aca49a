"""Records a release's routes, metric names, flags and effective settings in ../interface.

Usage: interface.py BINARY RELEASE_DIR
"""

import json
import re
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from management_routes import MANAGEMENT_ROUTES
from paho.mqtt import publish
from server import Server, wait_until
from settings import record_settings

INTERFACE = Path(__file__).resolve().parent.parent / "interface"
OPENAPI = [("http", "/v1/openapi.json"), ("bunqueue-http", "/openapi.json"), ("http", "/admin/v1/openapi.json")]
METHODS = ["get", "head", "options", "post", "put", "patch", "delete"]
CARDS = ".well-known/agent-card.json .well-known/agent.json"
# Routes without an OpenAPI document: listeners, method, prefix, paths. `x` stands for any name or id.
ROUTES = [
    ("http eventmesh-http eventmesh-admin messagex-http", "GET", "/", "healthz readyz metrics"),
    ("http", "GET", "", "/ /v1/ws"),
    ("http", "GET", "/console/", "app.js style.css icon.svg"),
    ("http", "GET", "/admin/v1/", "overview listeners connections events views queues queues/x queues/x/messages"),
    ("http", "GET", "/admin/v1/", "exchanges bindings topics topics/x job-queues job-queues/x/jobs jobs/x"),
    ("http", "POST", "/admin/v1/", "queues queues/x/purge exchanges bindings topics jobs/x/retry jobs/x/promote"),
    ("http", "DELETE", "/admin/v1/", "queues/x exchanges/x bindings topics/x"),
    ("http", "PUT", "/a2a/agents/x/", "card extended-card"),
    *[("http", "GET", prefix, CARDS) for prefix in ["/", "/a2a/", "/a2a/agents/x/", "/a2a/topics/x/"]],
    ("http", "GET", "", "/a2a /a2a/agents/x /a2a/agents/x/card /a2a/agents/x/extendedAgentCard /a2a/agents/x/v1/card"),
    ("http", "POST", "", "/a2a /a2a/agents/x /a2a/agents/x/heartbeat /a2a/topics/x"),
    ("http", "OPTIONS", "", "/a2a /v1/events /v1/topics/x/events"),
    *[("http", method, prefix, paths) for prefix in ["/a2a/agents/x/", "/a2a/agents/x/v1/"] for method, paths in [
        ("GET", "tasks tasks/x tasks/x:subscribe tasks/x/pushNotificationConfigs tasks/x/pushNotificationConfigs/x"),
        ("POST", "message:send message:stream tasks/x:cancel tasks/x:subscribe tasks/x/pushNotificationConfigs"),
        ("DELETE", "tasks/x/pushNotificationConfigs/x"),
    ]],
    ("http", "DELETE", "/a2a/agents/x/", "card"),
    ("http eventmesh-a2a", "POST", "/a2a/", "tasks heartbeat cards/card/x/x/x"),
    ("http eventmesh-a2a", "GET", "/a2a/", "agents health tasks tasks/x tasks/x/wait tasks/x/stream"),
    ("http eventmesh-a2a", "GET", "/a2a/cards/", "list card/x/x/x"),
    ("http eventmesh-a2a", "DELETE", "/a2a/", "tasks/x cards/card/x/x/x"),
    ("eventmesh-a2a eventmesh-http", "POST", "", "/"),
    ("eventmesh-ws", "GET", "/events/", "stream"),
    ("eventmesh-http", "GET", "/events/", "poll stream lite/poll lite/poll-bytes"),
    ("eventmesh-http", "POST", "/events/", "publish publish-batch subscribe unsubscribe ack nack request reply"),
    ("eventmesh-http", "POST", "/events/lite/", "create publish publish-bytes"),
    ("eventmesh-http", "POST", "/agent/", "register ready heartbeat unregister"),
    ("eventmesh-http", "GET", "/session/", "recommend subscribe/x"),
    ("eventmesh-http", "POST", "/session/", "open stream/x close/x publish/x"),
    ("eventmesh-http", "POST", "/eventmesh/", "publish publish/x topic/create topic/delete"),
    ("eventmesh-http", "POST", "/eventmesh/", "subscribe unsubscribe subscribe/local unsubscribe/local"),
    ("eventmesh-admin", "GET", "/admin/", "health metrics subscriptions offsets clients dlq/browse ratelimit"),
    ("eventmesh-admin", "POST", "/admin/", "client/reject dlq/replay ratelimit"),
    ("messagex-http", "GET", "/", "health api/queues api/exchanges api/bindings api/connections api/overview"),
    ("stomp-ws", "GET", "/", "ws healthz readyz clusterz metrics"),
]


def routes(server):
    for listener, document in OPENAPI:
        prefix = "/admin/v1" if document.startswith("/admin/") else ""
        for template, item in server.call(listener, f"GET {document}")["paths"].items():
            path = prefix + re.sub(r"\{\w+\}", "x", template).removeprefix(prefix)
            yield from ((listener, method.upper(), path) for method in METHODS if method in item)
    for listeners, method, prefix, paths in ROUTES:
        yield from ((listener, method, prefix + path) for listener in listeners.split() for path in paths.split())


def body_for(method, path):
    """Keep in step with tests/wire/releases/routes.rs."""
    if method == "PUT" and path.endswith("card"):
        return {"name": "x", "description": "x"}
    if path.endswith("/request"):
        return {"specversion": "invalid"}
    return {} if method in ["POST", "PUT", "PATCH"] else None


def metrics(server, listener, path):
    for line in server.open(listener, f"GET {path}").read().decode().splitlines():
        if line.startswith("# TYPE "):
            kind = line.split()[3]
        elif line and not line.startswith("#"):
            yield " ".join([listener, path, kind, re.match(r"\w+", line)[0], *re.findall(r'(\w+)="', line)])


def flags(binary: str, *command: str) -> Iterator[str]:
    """Yields a line for a command and for each of its subcommands, with the flags that its help lists."""
    page = subprocess.run([binary, *command, "-h"], check=True, capture_output=True, text=True).stdout
    sections = dict(re.findall(r"^(\w[\w ]*):\n((?: .*\n)+)", page, re.MULTILINE))
    options = re.findall(r"^ +(?:(-\w), )?(--[\w-]+)", "".join(sections.values()), re.MULTILINE)
    yield " ".join([*command, *(flag for pair in options for flag in pair if flag not in ["", "-h", "--help"])])
    commands = "".join(text for heading, text in sections.items() if heading.lower().endswith("commands"))
    for name in re.findall(r"^  ([\w-]+)", commands, re.MULTILINE):
        if name != "help":
            yield from flags(binary, *command, name)


def main(binary, release):
    config = release / "server.toml"
    env = {"FRAMEGATE_LIMITS__SNAPSHOT_EVERY_MS": "1000", "FRAMEGATE_LISTENERS__STOMP_WS__ADDR": "127.0.0.1:0"}
    with tempfile.TemporaryDirectory() as home, Server(binary, config, Path(home), env) as server:
        lines = []
        for listener, method, path in dict.fromkeys(routes(server)):
            with server.open(listener, f"{method} {path}", body_for(method, path)) as response:
                lines.append(f"{listener} {method} {path} {response.status}\n")
        for listener, request, body in MANAGEMENT_ROUTES:
            with server.open(listener, request, body) as response:
                text = "" if body is None else " " + json.dumps(body, separators=(",", ":"))
                lines.append(f"{listener} {request} {response.status}{text}\n")
        (INTERFACE / "routes.txt").write_text("".join(lines))
    with tempfile.TemporaryDirectory() as home, Server(binary, config, Path(home), env) as server:
        # Some metrics appear only once their object exists. Keep in step with tests/wire/releases/metrics.rs.
        server.call("http", "POST /v1/topics/t/events", {})
        server.call("http", "GET /v1/topics/t/events?group=g&from=earliest")
        server.call("bunqueue", "PUSH", {"queue": "x", "data": 1})
        host, port = server.address("mqtt")
        publish.single("state", "on", qos=1, retain=True, hostname=host, port=port)
        server.call("http", "PUT /admin/v1/schemas/s", {"pattern": "checked", "schema": {}})
        server.call("http", "POST /admin/v1/routes", {"from": "queue:a", "to": "queue:b"})
        wait_until("the route", lambda: "route_blocked" in "".join(metrics(server, "http", "/metrics")))
        wait_until("a snapshot", lambda: any("snapshot_age" in line for line in metrics(server, "http", "/metrics")))
        names = {*metrics(server, "http", "/metrics"), *metrics(server, "bunqueue-http", "/prometheus")}
        (INTERFACE / "metrics.txt").write_text("".join(f"{name}\n" for name in sorted(names)))
    (INTERFACE / "flags.txt").write_text("".join(f"{line}\n" for line in flags(binary)))
    record_settings(binary, INTERFACE / "settings")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
