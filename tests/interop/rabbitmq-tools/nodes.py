"""Servers that can be killed and started again on the same ports and data, and a fast way to fill their queues."""

import base64
import contextlib
import json
import os
import signal
import socket
import subprocess
import tempfile
import urllib.request
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

import pika
from brokers import CONFIG, OPENER, PASSWORD, RABBITMQ, USER, process, wait_for
from pika import frame, spec
from ports import reserve_port

PLUGINS = "[rabbitmq_management,rabbitmq_shovel]."
FILL_BATCH = 2000


class Node:
    """A server on loopback. `api_port` serves RabbitMQ's management API, or framegate's admin API."""

    def __init__(self, name: str, home: Path) -> None:
        self.name, self.home = name, home
        self.amqp_port, self.api_port = reserve_port(), reserve_port()
        self.url = f"amqp://{USER}:{PASSWORD}@127.0.0.1:{self.amqp_port}"
        self.command: list[str] = []
        self.env: dict[str, str] = {}
        self.child: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        with (self.home / "log").open("ab") as log:
            self.child = subprocess.Popen(
                self.command, stdout=log, stderr=log, env={**os.environ, **self.env}, start_new_session=True
            )

    def wait_until_ready(self) -> None:
        def is_ready() -> bool:
            assert self.child and self.child.poll() is None, f"{self.name} exited:\n{(self.home / 'log').read_text()}"
            socket.create_connection(("127.0.0.1", self.amqp_port)).close()
            return bool(self.call("GET", "/admin/v1/queues" if self.name == "framegate" else "/api/overview"))

        wait_for(f"{self.name} to start", is_ready)

    def kill(self) -> None:
        if self.child:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(self.child.pid, signal.SIGKILL)
            self.child.wait()

    def call(self, method: str, path: str, body: Any = None) -> Any:
        login = base64.b64encode(f"{USER}:{PASSWORD}".encode()).decode()
        request = urllib.request.Request(
            f"http://127.0.0.1:{self.api_port}{path}",
            None if body is None else json.dumps(body).encode(),
            {"Authorization": f"Basic {login}", "Content-Type": "application/json"},
            method=method,
        )
        with OPENER.open(request, timeout=60) as response:
            return json.loads(response.read() or "null")

    def connect(self) -> pika.BlockingConnection:
        return pika.BlockingConnection(pika.URLParameters(f"{self.url}/%2F?heartbeat=0"))

    def cpu_seconds(self) -> float:
        """Returns the CPU time of the server's process group."""
        ticks = 0
        for stat in Path("/proc").glob("[0-9]*/stat"):
            with contextlib.suppress(OSError):
                fields = stat.read_text().rpartition(")")[2].split()
                if self.child and int(fields[2]) == self.child.pid:
                    ticks += int(fields[11]) + int(fields[12])
        return ticks / os.sysconf("SC_CLK_TCK")

    def fill(self, queue: str, messages: Iterable[tuple[pika.BasicProperties, bytes]]) -> None:
        """Publishes in batches and waits for each batch's confirms, which pika's blocking client cannot do."""
        with socket.create_connection(("127.0.0.1", self.amqp_port)) as peer, peer.makefile("rb") as replies:

            def read() -> Any:
                head = replies.read(7)
                return frame.decode_frame(head + replies.read(int.from_bytes(head[3:]) + 1))[1].method

            def send(channel: int, method: Any) -> None:
                peer.sendall(frame.Method(channel, method).marshal())

            peer.sendall(b"AMQP\0\0\x09\x01")
            read()
            send(0, spec.Connection.StartOk({}, "PLAIN", f"\0{USER}\0{PASSWORD}"))
            read()
            send(0, spec.Connection.TuneOk(1, 131072, 0))
            for channel, method in (0, spec.Connection.Open()), (1, spec.Channel.Open()), (1, spec.Confirm.Select()):
                send(channel, method)
                read()
            publish = frame.Method(1, spec.Basic.Publish(routing_key=queue)).marshal()
            batch: list[bytes] = []
            unconfirmed: set[int] = set()

            def flush() -> None:
                peer.sendall(b"".join(batch))
                batch.clear()
                while unconfirmed:
                    ack = read()
                    assert isinstance(ack, spec.Basic.Ack), ack
                    tag = ack.delivery_tag
                    unconfirmed.difference_update([n for n in unconfirmed if n <= tag] if ack.multiple else [tag])

            for tag, (properties, body) in enumerate(messages, 1):
                batch += publish, frame.Header(1, len(body), properties).marshal(), frame.Body(1, body).marshal()
                unconfirmed.add(tag)
                if tag % FILL_BATCH == 0:
                    flush()
            flush()
            send(0, spec.Connection.Close(200, "", 0, 0))
            read()


@contextlib.contextmanager
def running(name: str) -> Iterator[Node]:
    """Starts `framegate`, or RabbitMQ under any other name, without waiting for it."""
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        node = Node(name, home)
        if name == "framegate":
            (home / "framegate.toml").write_text(CONFIG)
            node.command = [os.environ["FRAMEGATE_BIN"], "--config", f"{home}/framegate.toml"]
            node.command += ["--data-dir", f"{home}/data", "--listen", f"amqp=127.0.0.1:{node.amqp_port}"]
            node.command += ["--listen", f"http=127.0.0.1:{node.api_port}"]
            for listener in ("messagex", "bunqueue", "bunqueue-http", "eventmesh", "eventmesh-http"):
                node.command += ["--listen", f"{listener}=off"]
        else:
            configure_rabbitmq(node)
            # Otherwise the node would start epmd as a daemon that outlives it.
            stack.enter_context(process([f"{RABBITMQ}/bin/epmd"], home / "epmd.log", node.env))
            mapper = ("127.0.0.1", int(node.env["ERL_EPMD_PORT"]))
            wait_for("epmd", lambda: socket.create_connection(mapper).close() is None)
        stack.callback(node.kill)
        node.start()
        yield node


def configure_rabbitmq(node: Node) -> None:
    home = node.home
    mapper, distribution = reserve_port(), reserve_port()
    (home / "enabled_plugins").write_text(PLUGINS)
    (home / "rabbitmq.conf").write_text(
        f"listeners.tcp.1 = 127.0.0.1:{node.amqp_port}\nmanagement.tcp.ip = 127.0.0.1\n"
        f"management.tcp.port = {node.api_port}\ndefault_user = {USER}\ndefault_pass = {PASSWORD}\n"
    )
    node.command = [f"{RABBITMQ}/lib/rabbitmq/sbin/rabbitmq-server"]
    node.env = {
        "HOME": str(home),
        "PATH": f"{RABBITMQ}/bin:{os.environ['PATH']}",
        "ERL_EPMD_ADDRESS": "127.0.0.1",
        "ERL_EPMD_PORT": str(mapper),
        "RABBITMQ_NODENAME": f"{node.name}@localhost",
        "RABBITMQ_DIST_PORT": str(distribution),
        "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS": "-kernel inet_dist_use_interface {127,0,0,1} +sbwt none",
        "RABBITMQ_CONFIG_FILE": f"{home}/rabbitmq.conf",
        "RABBITMQ_ENABLED_PLUGINS_FILE": f"{home}/enabled_plugins",
        "RABBITMQ_MNESIA_BASE": f"{home}/data",
        "RABBITMQ_LOG_BASE": f"{home}/logs",
        "RABBITMQ_LOGS": "-",
        "ERL_CRASH_DUMP": f"{home}/crash.dump",
    }
