"""Checks mosquitto_pub and mosquitto_sub with each protocol version, and the example in docs/protocols/mqtt.md."""

import json
import os
import re
import shlex
import subprocess
import tempfile
import uuid
from contextlib import ExitStack
from pathlib import Path

from brokers import UNUSED, WAIT_SECONDS, Ports, running, until

MANUAL = Path(__file__).resolve().parents[3] / "docs/protocols/mqtt.md"
VERSIONS = {"3.1": "mqttv31", "3.1.1": "mqttv311", "5.0": "mqttv5"}


class Clients(ExitStack):
    """The commands of one check. `name` is its own topic and client id."""

    def __init__(self, ports: Ports, tls: Path, version: str) -> None:
        super().__init__()
        self.ports, self.tls, self.version, self.name = ports, tls, VERSIONS[version], uuid.uuid4().hex

    def command(self, line: str, certificate: str = "") -> list[str]:
        login = f"-h 127.0.0.1 -p {self.ports['mqtt']} -u ann -P secret"
        if certificate:
            files = f"--cafile {self.tls}/ca.pem --cert {self.tls}/{certificate}.pem --key {self.tls}/{certificate}.key"
            login = f"-h localhost -p {self.ports['mqtts']} {files}"
        program, arguments = line.split(" ", 1)
        return shlex.split(f"{program} -V {self.version} {login} {arguments}")

    def run(self, line: str, certificate: str = "", succeeds: bool = True) -> str:
        result = subprocess.run(self.command(line, certificate), capture_output=True, text=True, timeout=WAIT_SECONDS)
        assert (result.returncode == 0) == succeeds, result
        return result.stdout


def check_a_persistent_session_receives_each_qos(clients: Clients) -> None:
    session = f"mosquitto_sub -c -i {clients.name} -q 2 -t {clients.name}/#"
    clients.run(f"{session} -E")
    for qos in range(3):
        clients.run(f"mosquitto_pub -t {clients.name}/{qos} -m m{qos} -q {qos}")
    # QoS 0 is not kept for a client that is offline.
    assert clients.run(f"{session} -C 2 -F '%q %p'") == "1 m1\n2 m2\n"


def check_a_retained_message_over_tls(clients: Clients) -> None:
    clients.run(f"mosquitto_pub -t devices/{clients.name} -m on -r -q 2", "device")
    assert clients.run(f"mosquitto_sub -t devices/{clients.name} -C 1 -F '%r %q %p'", "device") == "1 0 on\n"


def check_a_certificate_of_another_authority_is_refused(clients: Clients) -> None:
    clients.run(f"mosquitto_sub -t devices/{clients.name} -E", "stranger", succeeds=False)


def check_a_killed_client_leaves_its_will(clients: Clients) -> None:
    clients.run(f"mosquitto_pub -t {clients.name}/hello -m hello -r -q 1")
    will = f"--will-topic {clients.name}/status --will-payload lost --will-qos 1 --will-retain"
    log = Path(clients.enter_context(tempfile.TemporaryDirectory()), "log")
    with running(clients.command(f"mosquitto_sub -t {clients.name}/hello {will}"), log, lambda: bool(log.read_text())):
        assert log.read_text().startswith("hello")
    assert clients.run(f"mosquitto_sub -t {clients.name}/status -C 1") == "lost\n"


def check_the_usual_health_check(clients: Clients) -> None:
    assert clients.run("mosquitto_sub -t '$SYS/#' -C 1").startswith("framegate version ")


def check_properties_v5(clients: Clients) -> None:
    properties = "-D publish content-type text/plain -D publish response-topic a/b -D publish user-property unit C"
    clients.run(f"mosquitto_pub -t {clients.name} -m 21 -r -q 1 {properties}")
    assert clients.run(f"mosquitto_sub -t {clients.name} -C 1 -F '%C %R %P %p'") == "text/plain a/b unit:C 21\n"


def run_manual_example() -> None:
    """Runs the first block of the page, with free ports in place of the usual ones."""
    block = MANUAL.read_text().split("```")[1]
    server, curl, publish = (shlex.split(line) for line in re.findall(r"^\$ (.*?)(?: &)?$", block, re.MULTILINE))
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        server = [os.environ["FRAMEGATE_BIN"], *(word.replace(":1883", ":0") for word in server[1:])]
        server += [f"--data-dir={home}/data", f"--ports-file={home}/ports", "--listen=http=127.0.0.1:0"]
        server += [f"--listen={name}=off" for name in UNUSED]
        stack.enter_context(running(server, home / "log", (home / "ports").exists))
        addresses, events = json.loads((home / "ports").read_text()), home / "events"
        curl = [word.replace("127.0.0.1:8080", addresses["http"]) for word in curl] + ["--silent", "--include"]
        stack.enter_context(running(curl, events, lambda: "HTTP/" in events.read_text()))
        assert "text/event-stream" in events.read_text(), events.read_text()
        subprocess.run([*publish, "-p", addresses["mqtt"].rsplit(":", 1)[1]], check=True, timeout=WAIT_SECONDS)
        until("the event", lambda: re.search(r'^data:.*"data":"?21\.5', events.read_text(), re.MULTILINE))
