"""A three-node NATS JetStream cluster on loopback."""

import asyncio
import contextlib
import functools
import json
import os
import random
import socket

import nats
import urllib3
from process import Process
from wait import until

STREAM = "FG_framegate_0"
BALLAST = "ballast"
PASSWORD = "test"
# The documented permissions of a gateway, and the ballast subject.
PERMISSIONS = {
    "publish": ["fg.framegate.>", "$JS.API.STREAM.>", "$JS.API.DIRECT.GET.>", "_INBOX.>", BALLAST],
    "subscribe": ["fg.framegate.*.full", "_INBOX.>"],
}
# The error code with which each account runs out of storage: at its own limit, or at the server's.
FULL_ERRORS = {"gateways": 10002, "neighbor": 10023}


def free_ports(count):
    """Picks ports below the ephemeral range, so that no other socket takes them while a node is down."""
    # Each lane of tests/interop/run has its own range.
    first = 24000 + 2000 * int(os.environ.get("FRAMEGATE_LANE", "0"))
    ports = set()
    while len(ports) < count:
        port = random.randrange(first, first + 2000)
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            ports.add(port)
    return list(ports)


class JetStream:
    def __init__(self, home, store_mib):
        ports = free_ports(9)
        self.ports, route_ports, self._monitor_ports = ports[:3], ports[3:6], ports[6:]
        routes = ", ".join(f'"nats://127.0.0.1:{port}"' for port in route_ports)
        self.nodes = []
        for index in range(3):
            name = f"n{index}"
            config = home / f"{name}.conf"
            config.write_text(f"""
                server_name: {name}
                listen: "127.0.0.1:{self.ports[index]}"
                http: "127.0.0.1:{self._monitor_ports[index]}"
                jetstream {{ store_dir: "{home / name}", sync_interval: always, max_file_store: {store_mib}MB }}
                cluster {{ name: c, listen: "127.0.0.1:{route_ports[index]}", routes: [{routes}] }}
                accounts {{
                    # An account's limit counts all three replicas.
                    gateways {{
                        jetstream {{ max_file: {2 * store_mib}MB }}
                        users: [{{ user: gateways, password: {PASSWORD}, permissions: {json.dumps(PERMISSIONS)} }}]
                    }}
                    neighbor {{ jetstream: enabled, users: [{{ user: neighbor, password: {PASSWORD} }}] }}
                }}
            """)
            self.nodes.append(Process(home, name, [os.environ["NATS_SERVER"], "-c", config]))

    def wait_healthy(self):
        """Waits until every node has joined the cluster and has caught up with the streams."""
        for index, node in enumerate(self.nodes):
            until(f"{node.name} to be healthy", functools.partial(self._monitor, index, "/healthz"))

    def stream_leader(self):
        def probe():
            for index, node in enumerate(self.nodes):
                for account in self._monitor(index, "/jsz?streams=true").get("account_details", []):
                    for stream in account.get("stream_detail", []):
                        if stream["name"] == STREAM and stream["cluster"].get("leader") == node.name:
                            return node
            return None

        return until("a stream leader", probe)

    @contextlib.contextmanager
    def full(self, account):
        """Uses up the storage that is available to an account with a second stream."""

        async def create(context):
            await context.add_stream(name=BALLAST, subjects=[BALLAST], num_replicas=3)

        async def fill(context):
            # An account rejects the message that would exceed its limit, and a server only the next one.
            for size in [1_000_000, 100_000, 10_000] if account == "gateways" else [1_000_000]:
                try:
                    while True:
                        await context.publish(BALLAST, bytes(size))
                except nats.js.errors.APIError as error:
                    if error.err_code != FULL_ERRORS[account]:
                        raise

        async def release(context):
            with contextlib.suppress(nats.js.errors.NotFoundError):
                await context.delete_stream(BALLAST)

        self._retry(account, create)
        self._retry(account, fill)
        yield
        self._retry(account, release)

    def _monitor(self, index, path):
        with contextlib.suppress(urllib3.exceptions.HTTPError):
            url = f"http://127.0.0.1:{self._monitor_ports[index]}{path}"
            response = urllib3.request("GET", url, retries=False, timeout=5)
            if response.status == 200:
                return response.json()
        return {}

    def _retry(self, account, operation):
        """Runs an idempotent operation until it succeeds, because requests fail during elections."""
        errors = []

        async def attempt():
            try:
                async with await nats.connect(f"nats://{account}:{PASSWORD}@127.0.0.1:{self.ports[0]}") as connection:
                    await operation(connection.jetstream(timeout=3))
                return True
            except (nats.errors.Error, OSError) as error:
                errors.append(error)
                return False

        until(lambda: f"JetStream to {operation.__name__}: {errors[-1]!r}", lambda: asyncio.run(attempt()))
