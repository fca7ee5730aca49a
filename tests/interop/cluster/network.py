"""A TCP proxy that simulates silent network partitions: no byte, close or reset crosses one."""

import contextlib
import socket
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass


def spawn(target: Callable[..., None], *args: object) -> threading.Thread:
    thread = threading.Thread(target=target, args=args, daemon=True)
    thread.start()
    return thread


@dataclass
class Partition:
    drops: bool
    # Returns the ports of the clients that are cut off. None cuts off all clients.
    client_ports: Callable[[], set[int]] | None
    healed: threading.Event


class Connection:
    def __init__(self, client: socket.socket, client_port: int) -> None:
        self.client_port = client_port
        # The latest partition that cut this connection.
        self.partition: Partition | None = None
        self._sockets = [client]

    def relay(self, upstream_port: Callable[[], int]) -> None:
        client = self._sockets[0]
        with client, contextlib.suppress(OSError):
            if not self._passes():
                return
            with socket.create_connection(("127.0.0.1", upstream_port())) as upstream:
                self._sockets.append(upstream)
                responses = spawn(self._copy, upstream, client)
                self._copy(client, upstream)
                responses.join()

    def _copy(self, source: socket.socket, target: socket.socket) -> None:
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while (data := source.recv(64 * 1024)) and self._passes():
                target.sendall(data)
        self._passes()
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_WR)

    def _passes(self) -> bool:
        """Waits for the end of any partition, and returns whether the traffic that arrived during it is delivered."""
        partition = self.partition
        if not partition or partition.healed.is_set():
            return True
        partition.healed.wait()
        if partition.drops:
            # TCP cannot continue after lost bytes.
            for end in self._sockets:
                with contextlib.suppress(OSError):
                    end.shutdown(socket.SHUT_RDWR)
        return not partition.drops


class Network:
    """Listens on one port for each upstream. An upstream is a function, because a restart can change its port."""

    def __init__(self, upstream_ports: Sequence[Callable[[], int]]) -> None:
        self.ports: list[int] = []
        self._lock = threading.Lock()
        self._connections: set[Connection] = set()
        self._partition: Partition | None = None
        for upstream_port in upstream_ports:
            listener = socket.create_server(("127.0.0.1", 0))
            self.ports.append(listener.getsockname()[1])
            spawn(self._accept, listener, upstream_port)

    @contextlib.contextmanager
    def partitioned(self, drops: bool = True, client_ports: Callable[[], set[int]] | None = None) -> Iterator[None]:
        """Drops all traffic, and afterwards closes the connections that lost some.

        Without `drops`, the traffic arrives after the partition instead, as it does when TCP retransmits it.
        """
        partition = Partition(drops, client_ports, threading.Event())
        with self._lock:
            self._partition = partition
            self._cut(self._connections)
        try:
            yield
        finally:
            with self._lock:
                self._partition = None
            partition.healed.set()

    def _cut(self, connections: set[Connection]) -> None:
        if partition := self._partition:
            ports = partition.client_ports() if partition.client_ports else None
            for connection in connections:
                if ports is None or connection.client_port in ports:
                    connection.partition = partition

    def _accept(self, listener: socket.socket, upstream_port: Callable[[], int]) -> None:
        while True:
            client, (_, client_port) = listener.accept()
            spawn(self._serve, Connection(client, client_port), upstream_port)

    def _serve(self, connection: Connection, upstream_port: Callable[[], int]) -> None:
        with self._lock:
            self._connections.add(connection)
            self._cut({connection})
        connection.relay(upstream_port)
        with self._lock:
            self._connections.remove(connection)
