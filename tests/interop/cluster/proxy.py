"""The process behind a `Network`. As a thread, it would wait for the clients' interpreter lock and delay heartbeats.

Each argument is an upstream: a port, or the ports file of a gateway. The process prints the port that leads to each.
It then reads one JSON line for each change, a partition or null, and answers with an empty line.
"""

import asyncio
import contextlib
import functools
import json
import os
import socket
import struct
import sys
from dataclasses import dataclass, field
from pathlib import Path

NETLINK_SOCK_DIAG, SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST = 4, 20, 1
INODE_OFFSET = 84


@dataclass
class Partition:
    drops: bool
    # The processes whose connections are cut. Without any, all connections are.
    client_pids: list[int]
    # If set, each connection is only slowed down to this rate.
    bytes_per_s: int | None
    healed: asyncio.Event = field(default_factory=asyncio.Event)


def open_files(pid: int) -> set[str]:
    files = set()
    for descriptor in Path(f"/proc/{pid}/fd").glob("*"):
        with contextlib.suppress(OSError):
            files.add(os.readlink(descriptor))
    return files


def socket_file(port: int, peer_port: int) -> str | None:
    """Returns how `open_files` names a loopback socket. It uses sock_diag(7), because /proc/net/tcp is too slow."""
    loopback = socket.inet_aton("127.0.0.1")
    socket_id = struct.pack("!HH16s16sIii", port, peer_port, loopback, loopback, 0, -1, -1)
    request = struct.pack("=BBxxi", socket.AF_INET, socket.IPPROTO_TCP, -1) + socket_id
    with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, NETLINK_SOCK_DIAG) as kernel:
        kernel.send(struct.pack("=IHHII", 16 + len(request), SOCK_DIAG_BY_FAMILY, NLM_F_REQUEST, 0, 0) + request)
        reply = kernel.recv(4096)
    is_found = struct.unpack_from("=H", reply, 4)[0] == SOCK_DIAG_BY_FAMILY
    return f"socket:[{struct.unpack_from('=I', reply, INODE_OFFSET)[0]}]" if is_found else None


def upstream_port(upstream: str) -> int:
    """Reads a ports file for each connection, because a restart changes the port."""
    return int(upstream if upstream.isdigit() else json.loads(Path(upstream).read_text())["cluster"].rpartition(":")[2])


class Connection:
    def __init__(self, client: asyncio.StreamWriter) -> None:
        self.client_file = socket_file(client.get_extra_info("peername")[1], client.get_extra_info("sockname")[1])
        # The latest partition that cut this connection.
        self.partition: Partition | None = None
        self._client = client

    async def relay(self, requests: asyncio.StreamReader, upstream: str) -> None:
        with contextlib.closing(self._client), contextlib.suppress(OSError):
            await self._cross()
            responses, server = await asyncio.open_connection("127.0.0.1", upstream_port(upstream))
            with contextlib.closing(server):
                await asyncio.gather(self._copy(requests, server), self._copy(responses, self._client))

    async def _copy(self, source: asyncio.StreamReader, target: asyncio.StreamWriter) -> None:
        try:
            while data := await source.read(256 * 1024):
                await self._cross(len(data))
                target.write(data)
                await target.drain()
        finally:
            await self._cross()
        target.write_eof()

    async def _cross(self, size: int = 0) -> None:
        """Waits for the end of any partition. Fails if it drops traffic, because TCP cannot go on after lost bytes."""
        if (partition := self.partition) and not partition.healed.is_set():
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(partition.bytes_per_s and size / partition.bytes_per_s):
                    await partition.healed.wait()
            if partition.drops:
                raise ConnectionResetError


class Proxy:
    def __init__(self) -> None:
        self._connections: set[Connection] = set()
        self._partition: Partition | None = None

    def set_partition(self, partition: Partition | None) -> None:
        if self._partition:
            self._partition.healed.set()
        self._partition = partition
        self._cut(self._connections)

    async def serve(self, upstream: str, requests: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        connection = Connection(client)
        self._connections.add(connection)
        self._cut({connection})
        await connection.relay(requests, upstream)
        self._connections.remove(connection)

    def _cut(self, connections: set[Connection]) -> None:
        if partition := self._partition:
            files = {file for pid in partition.client_pids for file in open_files(pid)}
            for connection in connections:
                if not partition.client_pids or connection.client_file in files:
                    connection.partition = partition


async def main() -> None:
    proxy = Proxy()
    servers = [await asyncio.start_server(functools.partial(proxy.serve, to), "127.0.0.1", 0) for to in sys.argv[1:]]
    print(*(server.sockets[0].getsockname()[1] for server in servers), flush=True)
    while line := await asyncio.to_thread(sys.stdin.readline):
        settings = json.loads(line)
        proxy.set_partition(settings and Partition(**settings))
        print(flush=True)
    # The suite has ended. Cancelling the open connections would only log errors.
    os._exit(0)


if __name__ == "__main__":
    asyncio.run(main())
