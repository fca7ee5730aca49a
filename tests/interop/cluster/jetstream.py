"""A three-node NATS JetStream cluster."""

import asyncio
import contextlib
import functools
import json
import logging
import os
import random
import shutil
import socket
import ssl
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

import nats
import urllib3
from process import Host, Process
from tls import Certificate
from wait import until

BALLAST = "ballast"
PASSWORD = "test"
# The documented permissions of a gateway, and the ballast subject.
PERMISSIONS = {
    "publish": ["fg.framegate.>", "$JS.API.INFO", "$JS.API.STREAM.>", "$JS.API.DIRECT.GET.>", "_INBOX.>", BALLAST],
    "subscribe": ["fg.framegate.*.full", "_INBOX.>"],
}
# The error code with which each account runs out of storage: at its own limit, or at the server's.
FULL_ERRORS = {"gateways": 10002, "neighbor": 10023}

# With TLS, nats-py makes asyncio log a harmless warning whenever it disconnects.
logging.getLogger("asyncio").setLevel(logging.ERROR)


def stream_name(shard: int) -> str:
    return f"FG_framegate_{shard}"


def free_ports(count: int) -> list[int]:
    """Picks ports below the ephemeral range, so that no other socket takes them while a node is down."""
    # Each lane of tests/interop/run has its own range.
    first = 24000 + 2000 * int(os.environ.get("FRAMEGATE_LANE", "0"))
    ports: set[int] = set()
    while len(ports) < count:
        port = random.randrange(first, first + 2000)
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            ports.add(port)
    return list(ports)


class Node(Process):
    def __init__(self, home: Path, name: str, host: Host, ports: list[int], settings: str) -> None:
        self.route_port, self.port, self._monitor_port = ports
        self._store = home / name
        config = home / f"{name}.conf"
        config.write_text(f"""
            server_name: {name}
            listen: "{host.address}:{self.port}"
            http: "{host.address}:{self._monitor_port}"
            {settings}
        """)
        super().__init__(home, name, Path(os.environ["NATS_SERVER"]), ["-c", config], host=host)

    def monitor(self, path: str) -> Any:
        """Returns a monitoring document, which is empty if the node fails to answer."""
        url = f"http://{self.host.address}:{self._monitor_port}{path}"
        with contextlib.suppress(urllib3.exceptions.HTTPError):
            response = urllib3.request("GET", url, retries=False, timeout=5)
            if response.status == 200:
                return response.json()
        return {}

    def streams(self) -> dict[str, Any]:
        accounts = self.monitor("/jsz?streams=true").get("account_details", [])
        return {stream["name"]: stream for account in accounts for stream in account.get("stream_detail", [])}

    def messages_from(self, gateway: str, shard: int) -> int:
        """Counts the messages that this node has received on a gateway's open connections for a shard."""
        connections = self.monitor("/connz").get("connections", [])
        prefix = f"{gateway} {stream_name(shard)}"
        return sum(connection["in_msgs"] for connection in connections if connection.get("name", "").startswith(prefix))

    def serves_reads(self, shard: int) -> bool:
        """A follower answers direct reads only some time after it has caught up."""
        subscriptions = self.monitor(f"/subsz?subs=1&acc=gateways&test=$JS.API.DIRECT.GET.{stream_name(shard)}")
        return bool(subscriptions.get("subscriptions_list"))

    def stream_directory(self, shard: int) -> Path:
        return self._store / "jetstream" / "gateways" / "streams" / stream_name(shard)

    def replace_disk(self) -> None:
        """Restarts the node without data, so that it copies the streams from the others."""
        with self.killed():
            shutil.rmtree(self._store)


class JetStream:
    def __init__(
        self, home: Path, hosts: Sequence[Host], shards: int, store_mib: int, certificate: Certificate | None
    ) -> None:
        self._shards, self._certificate = shards, certificate
        ports = free_ports(9)
        route_addresses = [f"{hosts[index].address}:{ports[index]}" for index in range(3)]
        routes = ", ".join(f'"nats://{address}"' for address in route_addresses)
        tls = f'tls {{ cert_file: "{certificate.file}", key_file: "{certificate.key_file}" }}' if certificate else ""
        self.nodes: list[Node] = []
        for index in range(3):
            name = f"n{index}"
            settings = f"""
                {tls}
                jetstream {{ store_dir: "{home / name}", sync_interval: always, max_file_store: {store_mib}MB }}
                cluster {{ name: c, listen: "{route_addresses[index]}", routes: [{routes}] }}
                accounts {{
                    # An account's limit counts all three replicas.
                    gateways {{
                        jetstream {{ max_file: {2 * store_mib}MB }}
                        users: [{{ user: gateways, password: {PASSWORD}, permissions: {json.dumps(PERMISSIONS)} }}]
                    }}
                    neighbor {{ jetstream: enabled, users: [{{ user: neighbor, password: {PASSWORD} }}] }}
                }}
            """
            self.nodes.append(Node(home, name, hosts[index], ports[index::3], settings))

    def wait_healthy(self) -> None:
        """Waits until every node has joined the cluster and has caught up with the streams that it knows."""
        for node in self.nodes:
            until(f"{node.name} to be healthy", functools.partial(node.monitor, "/healthz"))

    def wait_replicated(self) -> None:
        """Waits until every node has stored what the leaders have now, so that the next fault may take any node."""
        self.wait_healthy()
        for shard in range(self._shards):
            self._wait_for_replicas(stream_name(shard), self._lead(shard)[1]["state"]["last_seq"])

    def stream_leader(self, shard: int) -> Node:
        return self._lead(shard)[0]

    def followers(self, shard: int) -> list[Node]:
        leader = self.stream_leader(shard)
        return [node for node in self.nodes if node is not leader]

    @contextlib.contextmanager
    def full(self, account: str) -> Iterator[None]:
        """Uses up the storage that is available to an account with another stream."""

        async def create(connection: Any) -> None:
            await connection.jetstream(timeout=3).add_stream(name=BALLAST, subjects=[BALLAST], num_replicas=3)

        async def fill(connection: Any) -> None:
            # An account rejects the message that would exceed its limit, and a server only the next one.
            for size in [1_000_000, 100_000, 10_000] if account == "gateways" else [1_000_000]:
                try:
                    while True:
                        await connection.jetstream(timeout=3).publish(BALLAST, bytes(size))
                except nats.js.errors.APIError as error:
                    if error.err_code != FULL_ERRORS[account]:
                        raise

        async def release(connection: Any) -> None:
            with contextlib.suppress(nats.js.errors.NotFoundError):
                await connection.jetstream(timeout=3).delete_stream(BALLAST)

        self._retry(account, create)
        self._retry(account, fill)
        yield
        self._retry(account, release)

    @contextlib.contextmanager
    def limited(self, shard: int, free_bytes: int) -> Iterator[None]:
        """Sets the `max_bytes` of a shard's stream to `free_bytes` more than its size."""

        async def set_limit(is_limited: bool, connection: Any) -> None:
            info = await call(connection, f"STREAM.INFO.{stream_name(shard)}", {})
            limit = info["state"]["bytes"] + free_bytes if is_limited else -1
            await call(connection, f"STREAM.UPDATE.{stream_name(shard)}", info["config"] | {"max_bytes": limit})

        self._retry("gateways", functools.partial(set_limit, True))
        yield
        self._retry("gateways", functools.partial(set_limit, False))

    def _lead(self, shard: int) -> tuple[Node, Any]:
        def probe() -> tuple[Node, Any] | None:
            for node in self.nodes:
                stream = node.streams().get(stream_name(shard), {})
                if stream.get("cluster", {}).get("leader") == node.name:
                    return node, stream
            return None

        return until(f"a leader of {stream_name(shard)}", probe)

    def _wait_for_replicas(self, stream: str, sequence: int) -> None:
        def tails() -> list[int]:
            return [node.streams().get(stream, {}).get("state", {}).get("last_seq", 0) for node in self.nodes]

        until(lambda: f"the replicas of {stream} to reach {sequence}: {tails()}", lambda: min(tails()) >= sequence)

    def _retry(self, account: str, operation: Callable[[Any], Awaitable[None]]) -> None:
        """Runs an idempotent operation until it succeeds, because requests fail during elections."""
        errors = []
        url = f"nats://{account}:{PASSWORD}@{self.nodes[0].host.address}:{self.nodes[0].port}"
        context = ssl.create_default_context(cafile=self._certificate.file) if self._certificate else None

        async def attempt() -> bool:
            try:
                async with await nats.connect(url, tls=context) as connection:
                    await operation(connection)
                return True
            except (nats.errors.Error, OSError) as error:
                errors.append(error)
                return False

        until(lambda: f"JetStream to complete {operation}: {errors[-1]!r}", lambda: asyncio.run(attempt()))


async def call(connection: Any, endpoint: str, request: object) -> Any:
    """Calls the JetStream API directly, because nats-py drops the stream settings that it does not know."""
    reply = json.loads((await connection.request(f"$JS.API.{endpoint}", json.dumps(request).encode(), 3)).data)
    if "error" in reply:
        raise nats.errors.Error(reply["error"])
    return reply
