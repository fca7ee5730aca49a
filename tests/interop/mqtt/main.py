"""Runs every client's checks against one server that requires logins, and adds up the results."""

import json
import os
import re
import subprocess
import sys
import traceback
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from types import ModuleType

import brokers
import mosquitto_clients
import paho_clients

TLS = Path(sys.argv[1])
ALL = 'permissions = [{ vhost = "/", configure = ".*", write = ".*", read = ".*" }]'
CONFIG = rf"""
[protocols.mqtt]
cors_origins = ["http://127.0.0.1:*", "http://app.test:*"]

[listeners.mqtts]
addr = "127.0.0.1:0"
tls = {{ certificate_file = "{TLS}/server.pem", key_file = "{TLS}/server.key", client_authority_file = "{TLS}/ca.pem" }}

[[auth.users]]
name = "ann"
password = "secret"
{ALL}

[[auth.users]]
name = "CN=device"
permissions = [{{ vhost = "/", configure = "", write = 'devices\..*', read = 'devices\..*' }}]

[[auth.tokens]]
name = "web"
token = "the-token-of-the-web-pages"
{ALL}
"""


def checks_of(module: ModuleType) -> Iterator[tuple[str, Callable[..., None]]]:
    return ((f"{module.__name__} {name}", check) for name, check in vars(module).items() if name.startswith("check_"))


def passes(name: str, check: Callable[[], None]) -> bool:
    try:
        check()
    except Exception:
        print(f"FAILED {name}: {traceback.format_exc()}")
        return False
    return True


def run_mqttjs(ports: brokers.Ports) -> list[bool]:
    command = ["node", "mqttjs.mjs", json.dumps(ports), str(TLS)]
    output = subprocess.run(command, cwd=os.environ["FRAMEGATE_INTEROP"], stdout=subprocess.PIPE, text=True).stdout
    totals = re.search(r"^(\d+) passed, (\d+) failed\n", output, re.MULTILINE)
    print(output[: totals.start()] if totals else f"FAILED mqttjs.mjs: {output}\n", end="")
    return [True] * int(totals[1]) + [False] * int(totals[2]) if totals else [False]


def main() -> None:
    results = [passes("the manual's example", mosquitto_clients.run_manual_example)]
    with brokers.framegate(CONFIG) as ports:
        for version in ("3.1.1", "5.0"):
            for module in (paho_clients, mosquitto_clients):
                for name, check in checks_of(module):
                    if version == "5.0" or not name.endswith("_v5"):
                        with module.Clients(ports, TLS, version) as clients:
                            results.append(passes(f"{name} {version}", partial(check, clients)))
        with mosquitto_clients.Clients(ports, TLS, "3.1") as clients:
            check = mosquitto_clients.check_a_persistent_session_receives_each_qos
            results.append(passes("mosquitto_clients 3.1", partial(check, clients)))
        results += run_mqttjs(ports)
    print(f"{sum(results)} passed, {results.count(False)} failed")
    sys.exit(not all(results))


main()
