"""Runs the commands of docs/guides/mosquitto.md."""

import json
import os
import re
import shutil
import signal
import subprocess
from pathlib import Path
from urllib.request import urlopen

from brokers import WAIT_SECONDS, framegate, until
from clients import Client, Login
from configurations import ACL, FLEET, PASSWORDS
from installation import Installation

GUIDE = (Path(__file__).parents[3] / "docs/guides/mosquitto.md").read_text()
SENSORS = [f"sensors/{number}/power" for number in range(3000)]


def block(text):
    [found] = [block for block in re.findall(r"```sh\n(.*?)```", GUIDE, re.DOTALL) if text in block]
    return found


def shell(script, directory):
    script = 'framegate() { "$FRAMEGATE_BIN" "$@"; }\n' + script
    result = subprocess.run(["sh", "-ec", script], cwd=directory, capture_output=True, text=True)
    assert result.returncode == 0, result
    return result.stdout


def read_dashboard(site, ports):
    command = f"exec {site.relocate(block('last_per_topic'), ports).strip()} --max-time {WAIT_SECONDS}"
    topics = set()
    with subprocess.Popen(["sh", "-c", command], cwd=site.home, stdout=subprocess.PIPE, text=True) as curl:
        for line in curl.stdout:
            if line.startswith("data:") and "framegatetopic" in line:
                assert '"data":"ON"' in line, line
                topics.add(json.loads(line.removeprefix("data:"))["framegatetopic"].replace(".", "/"))
            if len(topics) == len(SENSORS):
                break
        curl.kill()
    return topics


def check_retained_messages_move_and_reach_the_dashboard():
    files = {"conf.d/local.conf": "listener 1883 127.0.0.1\n" + PASSWORDS + ACL, "acl": "user hub\ntopic sensors/#\n"}
    with Installation(files, ["hub"]) as site:
        with site.mosquitto() as ports:
            Client(Login("hub", "hub"), ports, site.home).publish(SENSORS, "ON", retain=True)
            # Makes Mosquitto save its messages, as it does when its service stops.
            os.kill(int((site.home / "mosquitto.pid").read_text()), signal.SIGUSR1)
            until("the saved messages", (site.home / "mosquitto.db").exists)

        shell(site.relocate(block("framegate import"), {}), site.home)
        with site.framegate() as ports:
            spare = {1884: ports[1883]}
            shell(site.relocate(block("connection framegate"), spare), site.home)
            with site.mosquitto():
                count = site.relocate(block("--retained-only"), spare)
                until("the copies", lambda: int(shell(count, site.home)) == len(SENSORS))

        with site.framegate() as ports:
            hub = Client(Login("hub", "hub"), ports, site.home)
            hub.subscribe("sensors/+/power")
            hub.wait(lambda: len(hub.messages) >= len(SENSORS))
            assert dict(hub.messages) == dict.fromkeys(SENSORS, "ON")
            for visit in ("the first visit", "a reload"):
                assert read_dashboard(site, ports) == set(SENSORS), visit


def check_the_setting_for_sd_cards_collects_the_writes():
    def count_syncs(setting):
        with framegate(setting) as ports:
            device = Client(Login("plug"), {1883: ports["mqtt"]}, None)
            for reading in range(100):
                device.publish(["sensors/cellar"], str(reading), retain=True)
            with urlopen(f"http://127.0.0.1:{ports['http']}/metrics") as response:
                return int(re.search(r"(?m)^framegate_storage_syncs_total\S* (\d+)", response.read().decode())[1])

    [setting] = re.findall(r"```toml\n(\[storage\].*?)```", GUIDE, re.DOTALL)
    syncs = [count_syncs(""), count_syncs(setting)]
    assert syncs[0] >= 100 and syncs[1] < 10, syncs


def check_version_1_certificate_gets_advice_that_works():
    with Installation(FLEET.files) as site, site.framegate() as ports:
        certs, login = site.home / "certs", Login("hub", port=8883, certificate="hub")
        shutil.copy(certs / "ca.pem", certs / "ca.crt")
        shutil.copy(certs / "hub.csr", certs / "client.csr")
        shell("openssl x509 -req -in client.csr -CA ca.crt -CAkey ca.key -CAcreateserial -out client.crt", certs)
        shutil.copy(certs / "client.crt", certs / "hub.pem")
        assert not Client(login, ports, site.home).is_accepted
        until("the advice", lambda: "X.509 v1 certificate, but v3 is required; reissue" in site.log.read_text())
        shell(block("v3.ext"), certs)
        shutil.copy(certs / "client-v3.crt", certs / "hub.pem")
        assert Client(login, ports, site.home).is_accepted
