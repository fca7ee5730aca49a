"""Starts framegate and RabbitMQ on free loopback ports, and calls their management API."""

import base64
import contextlib
import json
import os
import signal
import socket
import subprocess
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

from ports import reserve_port

T = TypeVar("T")

RABBITMQ = Path(os.environ["FRAMEGATE_INTEROP"]) / "rabbitmq"
USER, PASSWORD = "admin", "example-admin"
DEADLINE_S = 180
CONFIG = f"""
[[auth.users]]
name = "{USER}"
password = "{PASSWORD}"
tags = ["administrator"]
permissions = [{{ vhost = "*", configure = ".*", write = ".*", read = ".*" }}]

[protocols.amqp]
login_refusal_delay_ms = 0
"""
# Proxy settings in the environment must not apply to loopback requests.
OPENER = urllib.request.build_opener(urllib.request.ProxyHandler({}))


def wait_for(what: str, probe: Callable[[], T | None]) -> T:
    """Polls until `probe` returns a true value. A connection error counts as not yet."""
    deadline = time.monotonic() + DEADLINE_S
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if result := probe():
                return result
        time.sleep(0.1)
    raise AssertionError(f"timed out waiting for {what}")


@contextlib.contextmanager
def process(command: list[str], log: Path, env: dict[str, str] | None = None) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a command in its own process group, which is killed on exit."""
    with log.open("wb") as output:
        child = subprocess.Popen(
            command, stdout=output, stderr=output, env={**os.environ, **(env or {})}, start_new_session=True
        )
    try:
        yield child
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        child.wait()


@dataclass
class Broker:
    amqp_port: int
    http_port: int
    child: subprocess.Popen[bytes]
    log: Path

    def request(
        self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None
    ) -> tuple[int, Any]:
        login = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.http_port}/api/{path}",
            None if body is None else json.dumps(body).encode(),
            {"Authorization": f"Basic {login}", "Content-Type": "application/json", **(headers or {})},
            method=method,
        )
        try:
            response = OPENER.open(request, timeout=DEADLINE_S)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return response.status, json.loads(response.read() or "null")

    def call(self, method: str, path: str, body: Any = None, headers: dict[str, str] | None = None) -> Any:
        status, result = self.request(method, path, body, headers)
        assert status < 300, f"{method} {path}: {status} {result}"
        return result

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            assert self.child.poll() is None, f"the broker exited:\n{self.log.read_text()}"
            return self.request("GET", "aliveness-test/%2F")[0] == 200

        wait_for("the broker to start", is_ready)


@contextlib.contextmanager
def framegate(config: str = CONFIG) -> Iterator[Broker]:
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        (home / "framegate.toml").write_text(config)
        command = [os.environ["FRAMEGATE_BIN"], "--config", f"{home}/framegate.toml"]
        command += ["--data-dir", f"{home}/data", "--ports-file", f"{home}/ports"]
        for name in ("amqp", "amqp-http", "http"):
            command += ["--listen", f"{name}=127.0.0.1:0"]
        for name in ("messagex", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http"):
            command += ["--listen", f"{name}=off"]
        with process(command, home / "log") as child:

            def read_ports() -> str:
                assert child.poll() is None, f"framegate exited:\n{(home / 'log').read_text()}"
                return (home / "ports").read_text()

            addresses = json.loads(wait_for("framegate to start", read_ports))
            amqp, http = (int(addresses[name].rpartition(":")[2]) for name in ("amqp", "amqp-http"))
            yield Broker(amqp, http, child, home / "log")


@contextlib.contextmanager
def rabbitmq() -> Iterator[Broker]:
    """Starts a node without waiting for it. Its port mapper and distribution listener are private too."""
    amqp, http, mapper, distribution = (reserve_port() for _ in range(4))
    with tempfile.TemporaryDirectory() as directory:
        home = Path(directory)
        (home / "enabled_plugins").write_text("[rabbitmq_management].")
        (home / "rabbitmq.conf").write_text(
            f"listeners.tcp.1 = 127.0.0.1:{amqp}\nmanagement.tcp.ip = 127.0.0.1\nmanagement.tcp.port = {http}\n"
            f"default_user = {USER}\ndefault_pass = {PASSWORD}\n"
        )
        env = {
            "HOME": directory,
            "PATH": f"{RABBITMQ}/bin:{os.environ['PATH']}",
            "ERL_EPMD_ADDRESS": "127.0.0.1",
            "ERL_EPMD_PORT": str(mapper),
            "RABBITMQ_NODENAME": "peer@localhost",
            "RABBITMQ_DIST_PORT": str(distribution),
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1} +sbwt none",
            "RABBITMQ_CONFIG_FILE": f"{home}/rabbitmq.conf",
            "RABBITMQ_ENABLED_PLUGINS_FILE": f"{home}/enabled_plugins",
            "RABBITMQ_MNESIA_BASE": f"{home}/data",
            "RABBITMQ_LOG_BASE": f"{home}/logs",
            "RABBITMQ_LOGS": "-",
        }
        # Otherwise the node would start epmd as a daemon that outlives it.
        with process([f"{RABBITMQ}/bin/epmd"], home / "epmd.log", env):
            wait_for("epmd", lambda: socket.create_connection(("127.0.0.1", mapper)).close() is None)
            with process([f"{RABBITMQ}/lib/rabbitmq/sbin/rabbitmq-server"], home / "log", env) as child:
                yield Broker(amqp, http, child, home / "log")
