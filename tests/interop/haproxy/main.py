"""Runs the documented configurations of HAProxy and framegate, and checks what the server learns of its clients."""

import csv
import http.client
import json
import os
import re
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any
from unittest import mock

import pika
from election import failed_publishes

CERTIFICATES = Path(sys.argv[1])
MANUAL = Path(__file__).resolve().parents[3] / "docs/operations/proxies.md"
TIMEOUT_S = 60
PROXY_IP = "127.0.0.2"
CLIENT_IP = "127.0.0.77"
LOGIN = {"Authorization": "Basic YXBwOnNlY3JldA=="}
USER = """
[[auth.users]]
name = "app"
password = "secret"
tags = ["administrator"]
permissions = [{ vhost = "*", configure = ".*", write = ".*", read = ".*" }]
"""

results: list[bool] = []


def check(name: str, passed: bool, detail: object = "") -> None:
    results.append(passed)
    if not passed:
        print(f"FAILED {name}: {detail}")


def until(probe: Callable[[], Any]) -> Any:
    """Returns the first result that is true, or the last one after the timeout."""
    deadline = time.monotonic() + TIMEOUT_S
    while not (result := probe()) and time.monotonic() < deadline:
        time.sleep(0.05)
    return result


def documented(language: str) -> str:
    section = MANUAL.read_text().split("### HAProxy\n")[1]
    return section.split(f"```{language}\n")[1].split("```")[0]


class Deployment:
    """One server behind one HAProxy. `option` is HAProxy's keyword for a version of the PROXY protocol."""

    def __init__(self, stack: ExitStack, option: str, tls: bool) -> None:
        self.stack = stack
        self.home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        self.tls = ssl.create_default_context(cafile=CERTIFICATES / "ca.pem") if tls else None
        if self.tls:
            self.tls.verify_flags &= ~ssl.VERIFY_X509_STRICT
        self.server = self.start_server()
        assert until((self.home / "ports").exists), self.log()
        addresses = json.loads((self.home / "ports").read_text())
        self.ports = {name: int(addresses[name].rpartition(":")[2]) for name in ("amqp", "http")}
        # HAProxy cannot listen on port 0, but it can inherit sockets.
        self.frontends = {name: stack.enter_context(socket.create_server(("127.0.0.1", 0))) for name in self.ports}
        self.start_proxy(option)

    def spawn(self, name: str, *command: str, descriptors: tuple[int, ...] = ()) -> subprocess.Popen[bytes]:
        with (self.home / f"{name}.log").open("w") as log:
            process = subprocess.Popen(command, cwd=self.home, stdout=log, stderr=log, pass_fds=descriptors)
        self.stack.enter_context(process)
        self.stack.callback(process.kill)
        return process

    def start_server(self) -> subprocess.Popen[bytes]:
        config = re.sub(r"10\.0\.0\.11:\d+", "127.0.0.1:0", documented("toml")).replace("10.0.0.2", PROXY_IP)
        config = config.replace('drain_ms = "10s"', 'drain_ms = "1h"') + USER
        for name in ("amqp", "http") if self.tls else ():
            config += f'[listeners.{name}.tls]\ncertificate_file = "{CERTIFICATES}/server.pem"\n'
            config += f'key_file = "{CERTIFICATES}/server.key"\n'
        for name in ("messagex", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http"):
            config += f'[listeners.{name}]\naddr = "off"\n'
        (self.home / "framegate.toml").write_text(config)
        return self.spawn("framegate", os.environ["FRAMEGATE_BIN"], "--config=framegate.toml", "--ports-file=ports")

    def start_proxy(self, option: str) -> None:
        config = documented("haproxy").replace("send-proxy-v2", f"{option} source {PROXY_IP}")
        tls_check = " check-ssl verify none" if self.tls else ""
        config = config.replace("port 8080", f"port {self.ports['http']}{tls_check}")
        # The documented interval stays, because it is also the time that a check has for its TLS handshake.
        config = config.replace("mode tcp", "mode tcp\n    timeout check 30s")
        for name, port in {"amqp": 5672, "http": 8080}.items():
            config = config.replace(f"bind :{port}", f"bind fd@{self.frontends[name].fileno()}")
            config = config.replace(f"10.0.0.11:{port}", f"127.0.0.1:{self.ports[name]}")
        # Another common health check only connects to the AMQP port.
        config += "defaults\n    timeout connect 30s\n    timeout server 30s\nbackend connect\n"
        config += f"    server g0 127.0.0.1:{self.ports['amqp']} check inter 100ms {option} source {PROXY_IP}\n"
        (self.home / "haproxy.cfg").write_text(f"global\n    maxconn 100\n    stats socket {self.home}/stats\n{config}")
        descriptors = tuple(frontend.fileno() for frontend in self.frontends.values())
        self.spawn("haproxy", "haproxy", "-db", "-f", "haproxy.cfg", descriptors=descriptors)

    def log(self, name: str = "framegate") -> str:
        return (self.home / f"{name}.log").read_text()

    def health(self) -> dict[str, str]:
        """Returns the state of each backend's server and the result of its last check."""
        with socket.socket(socket.AF_UNIX) as stats:
            if stats.connect_ex(str(self.home / "stats")) != 0:
                return {}
            stats.sendall(b"show stat\n")
            rows = [row for row in csv.DictReader(stats.makefile()) if row["svname"] == "g0"]
        return {row["# pxname"]: f"{row['status']} {row['check_status'].removeprefix('* ')}" for row in rows}

    def connect(self, port: int) -> socket.socket:
        return socket.create_connection(("127.0.0.1", port), TIMEOUT_S, (CLIENT_IP, 0))

    def get(self, port: int, path: str) -> tuple[http.client.HTTPResponse, str]:
        """Returns the response and the client's address."""
        connection = self.stack.enter_context(closing(http.client.HTTPConnection("localhost")))
        plain = self.connect(port)
        address = "{}:{}".format(*plain.getsockname())
        connection.sock = self.tls.wrap_socket(plain, server_hostname="localhost") if self.tls else plain
        connection.request("GET", path, headers=LOGIN)
        return connection.getresponse(), address

    def peers(self, listener: str) -> list[str]:
        """Asks the server directly, as a client that is not a trusted proxy."""
        rows = json.load(self.get(self.ports["http"], "/admin/v1/connections")[0])["connections"]
        return [row["peer"] for row in rows if row.get("listener") == listener]

    def connect_amqp(self) -> pika.BlockingConnection:
        # pika has no option for the source address.
        class BoundSocket(socket.socket):
            def connect(self, address: Any) -> None:
                self.bind((CLIENT_IP, 0))
                super().connect(address)

        parameters = pika.ConnectionParameters(
            *self.frontends["amqp"].getsockname(),
            credentials=pika.PlainCredentials("app", "secret"),
            ssl_options=self.tls and pika.SSLOptions(self.tls, "localhost"),
            socket_timeout=TIMEOUT_S,
            stack_timeout=TIMEOUT_S,
        )
        with mock.patch("socket.socket", BoundSocket):
            return pika.BlockingConnection(parameters)


def check_deployment(name: str, deployment: Deployment) -> None:
    assert until(lambda: re.search(r"INFO.* ready\n", deployment.log())), deployment.log()
    healthy = {"amqp": "UP L7OK", "http": "UP L7OK", "connect": "UP L4OK"}
    passed = until(lambda: deployment.health() == healthy)
    check(f"{name}: health checks pass", passed, (deployment.health(), deployment.log("haproxy")))

    with deployment.connect_amqp() as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        channel.queue_declare("orders")
        channel.basic_publish("", "orders", b"teapot")
        body, peers = channel.basic_get("orders", auto_ack=True)[2], deployment.peers("amqp")
        passed = body == b"teapot" and [peer.partition(":")[0] for peer in peers] == [CLIENT_IP]
        passed = passed and until(lambda: f"peer={peers[0]}" in deployment.log())
        check(f"{name}: AMQP has the client's address", passed, peers)

    response, address = deployment.get(deployment.frontends["http"].getsockname()[1], "/v1/sse?topic=news")
    passed = response.status == 200 and until(lambda: deployment.peers("http") == [address])
    check(f"{name}: HTTP has the client's address", passed, (response.status, address, deployment.peers("http")))

    deployment.server.terminate()
    passed = until(lambda: deployment.health()["amqp"] == "DOWN L7STS")
    passed = passed and deployment.peers("http") == [address]
    check(f"{name}: HAProxy drops a draining server, which keeps its clients", passed, deployment.health())

    lines = deployment.log().partition(" ready\n")[2].splitlines()
    others = [line for line in lines if CLIENT_IP not in line and "SIGTERM: draining" not in line]
    check(f"{name}: health checks leave no log lines", not others, others)


def main() -> int:
    for option in ("send-proxy", "send-proxy-v2"):
        for tls in (False, True):
            with ExitStack() as stack:
                check_deployment(option + (" with TLS" if tls else ""), Deployment(stack, option, tls))
    failures = failed_publishes(documented("haproxy"), PROXY_IP)
    check("no publish fails during a NATS election", not failures, failures)
    print(f"{sum(results)} passed, {results.count(False)} failed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
