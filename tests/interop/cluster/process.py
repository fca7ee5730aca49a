"""Child processes that can be stopped, killed, frozen and restarted."""

import contextlib
import os
import signal
import subprocess
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from wait import TIMEOUT_S, until


@dataclass(frozen=True)
class Host:
    """Where a process listens, and the command that starts it there."""

    address: str
    launcher: tuple[str, ...] = ()


LOOPBACK = Host("127.0.0.1")


class Process:
    def __init__(
        self,
        home: Path,
        name: str,
        binary: Path,
        arguments: Sequence[str | Path],
        environment: Mapping[str, str] | None = None,
        host: Host = LOOPBACK,
    ) -> None:
        self.name = name
        self.host = host
        # Takes effect at the next start.
        self.binary = binary
        self._log = home / f"{name}.log"
        self._arguments = arguments
        self._environment = {**os.environ, **(environment or {})}
        self._child: subprocess.Popen[bytes] | None = None

    def start(self) -> None:
        command = [*self.host.launcher, self.binary, *self._arguments]
        with self._log.open("ab") as log:
            self._child = subprocess.Popen(
                command, env=self._environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def has_logged(self, *texts: str) -> bool:
        """Returns whether one line of the log has all the texts."""
        lines = self._log.read_text(errors="replace").splitlines()
        return any(all(text in line for text in texts) for line in lines)

    def stop(self) -> None:
        """Sends SIGTERM and waits for a clean exit."""
        assert self._child, f"{self.name} is not running"
        self._child.terminate()
        code = self._child.wait(TIMEOUT_S)
        self.kill()
        assert code == 0, f"{self.name} exited with code {code} after SIGTERM"

    def restart(self) -> None:
        self.stop()
        self.start()

    def kill(self) -> None:
        if self._child:
            self._child.kill()
            self._child.wait()
            self._child = None

    def exit_code(self) -> int | None:
        """Returns the exit code if the process ended by itself."""
        return self._child.poll() if self._child else None

    def pid(self) -> int:
        assert self._child, f"{self.name} is not running"
        return self._child.pid

    @contextlib.contextmanager
    def killed(self) -> Iterator[None]:
        self.kill()
        yield
        self.start()

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        os.kill(self.pid(), signal.SIGSTOP)
        try:
            # The signal is asynchronous, so a thread may still be answering requests.
            until(f"{self.name} to stop", self._is_stopped)
            yield
        finally:
            os.kill(self.pid(), signal.SIGCONT)

    def _is_stopped(self) -> bool:
        try:
            stats = [(thread / "stat").read_text() for thread in Path(f"/proc/{self.pid()}/task").iterdir()]
        except OSError:
            # A thread has just exited.
            return False
        return all(stat.rpartition(")")[2].split()[0] == "T" for stat in stats)
