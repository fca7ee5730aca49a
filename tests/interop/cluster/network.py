"""A TCP proxy that simulates silent network partitions: no byte, close or reset crosses one."""

import contextlib
import json
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path
from subprocess import PIPE, Popen

PROXY = Path(__file__).with_name("proxy.py")


class Network:
    def __init__(self, upstreams: Sequence[int | Path]) -> None:
        """Listens on one port for each upstream, which is a port or the ports file of a gateway."""
        command = [sys.executable, str(PROXY), *map(str, upstreams)]
        # The proxy ends when its input closes. Ctrl-C would make it print a traceback.
        self._proxy = Popen(command, stdin=PIPE, stdout=PIPE, text=True, process_group=0)
        self.ports = [int(port) for port in self._read_line().split()]

    def close(self) -> None:
        self._proxy.communicate()

    def partitioned(self, drops: bool = True, pids: Sequence[int] = ()) -> contextlib.AbstractContextManager[None]:
        """Drops the traffic of all clients or of `pids`, and afterwards closes the connections that lost some.

        Without `drops`, the traffic arrives after the partition instead, as it does when TCP retransmits it.
        """
        return self._disturbed({"drops": drops, "client_pids": pids, "bytes_per_s": None})

    def throttled(self, pid: int, bytes_per_s: int) -> contextlib.AbstractContextManager[None]:
        """Limits the rate of each connection of one process."""
        return self._disturbed({"drops": False, "client_pids": [pid], "bytes_per_s": bytes_per_s})

    @contextlib.contextmanager
    def _disturbed(self, partition: object) -> Iterator[None]:
        self._set_partition(partition)
        try:
            yield
        finally:
            self._set_partition(None)

    def _set_partition(self, partition: object) -> None:
        print(json.dumps(partition), file=self._proxy.stdin, flush=True)
        self._read_line()

    def _read_line(self) -> str:
        line = self._proxy.stdout and self._proxy.stdout.readline()
        assert line, "the proxy has exited"
        return line
