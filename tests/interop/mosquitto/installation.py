"""Mosquitto's files in a temporary directory, and either broker running on them."""

import getpass
import json
import os
import re
import shutil
import subprocess
import tempfile
import tomllib
from contextlib import contextmanager
from pathlib import Path

from brokers import UNUSED, running
from ports import reserve_port

PACKAGED = Path(os.environ["FRAMEGATE_INTEROP"], "debian/etc/mosquitto")


class Installation:
    """Starts from Debian's packaged files. Each user's password is `NAME-secret`."""

    def __init__(self, files, users=()):
        self.directory = tempfile.TemporaryDirectory()
        self.home = Path(self.directory.name)
        self.conf, self.log = self.home / "mosquitto.conf", self.home / "log"
        shutil.copytree(PACKAGED, self.home, dirs_exist_ok=True)
        shutil.copytree(os.environ["CERTIFICATES"], self.home / "certs", dirs_exist_ok=True)
        # Mosquitto cannot report a port that the system has chosen.
        self.ports = {usual: reserve_port() for usual in (1883, 1884, 8883, 9001)}
        files = {"mosquitto.conf": self.conf.read_text(), "passwd": "", **files}
        files["mosquitto.conf"] += f"\nuser {getpass.getuser()}\nlog_dest stderr\n"
        for name, text in files.items():
            (self.home / name).write_text(self.relocate(re.sub(r"(?m)^ +", "", text), self.ports))
        for index, user in enumerate(users):
            algorithm = ("sha512-pbkdf2", "sha512")[index % 2]
            command = ["mosquitto_passwd", "-H", algorithm, "-b", self.home / "passwd", user, f"{user}-secret"]
            subprocess.run(command, check=True)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.directory.cleanup()

    def relocate(self, text, ports):
        text = re.sub(r"\b\d{4}\b", lambda number: str(ports.get(int(number[0]), number[0])), text)
        return re.sub(r"/(etc|run|var/lib|var/log)/mosquitto\b", str(self.home), text)

    def run_import(self):
        command = [os.environ["FRAMEGATE_BIN"], "import", "mosquitto", self.conf]
        return subprocess.run(command, capture_output=True, text=True)

    @contextmanager
    def mosquitto(self):
        """Yields the actual port for each usual one."""
        log, command = self.home / "mosquitto-log", ["mosquitto", "-c", str(self.conf)]
        if not any(re.search(r"(?m)^(listener|port) ", path.read_text()) for path in self.home.rglob("*.conf")):
            command += ["-p", str(self.ports[1883])]
        with running(command, log, lambda: " running" in log.read_text()):
            yield self.ports

    @contextmanager
    def framegate(self):
        """Like `mosquitto`, with HTTP as 8080. Imports the files unless there is a framegate.toml."""
        config, ports = self.home / "framegate.toml", self.home / "ports"
        if not config.exists():
            result = self.run_import()
            assert result.returncode == 0, result.stderr
            config.write_text(result.stdout)
        usual, names = {port: usual for usual, port in self.ports.items()}, {8080: "http"}
        for name, listener in tomllib.loads(config.read_text())["listeners"].items():
            port = int(listener["addr"].removeprefix("127.0.0.1:"))
            names[usual.get(port, port)] = name
        command = [
            os.environ["FRAMEGATE_BIN"],
            f"--config={config}",
            f"--data-dir={self.home}/data",
            f"--ports-file={ports}",
            *(f"--listen={name}=127.0.0.1:0" for name in names.values()),
            *(f"--listen={name}=off" for name in UNUSED),
        ]
        ports.unlink(missing_ok=True)
        with running(command, self.log, ports.exists):
            addresses = json.loads(ports.read_text())
            yield {port: int(addresses[name].rsplit(":", 1)[1]) for port, name in names.items()}
