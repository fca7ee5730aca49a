"""Runs each client's scenarios against both brokers, and compares the results.

A client's program takes `HOST:PORT [SCENARIO...]`. It prints a JSON list of the scenarios that it will run, and then
one JSON object for each: `scenario`, `observed` (values by label) and `unmet` (the expectations that failed).
"""

import contextlib
import json
import os
import subprocess
import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import brokers

HERE = Path(__file__).parent
INSTALLED = Path(os.environ["FRAMEGATE_INTEROP"])
CLIENTS = {
    "proton": [sys.executable, "-B", str(HERE / "proton_scenarios.py")],
    "python": [sys.executable, "-B", str(HERE / "python_scenarios.py")],
    "rhea": ["node", str(INSTALLED / "rhea_scenarios.mjs")],
    "go": [str(INSTALLED / "go-client/scenarios")],
}
PROGRAM_DEADLINE_S = 600


@dataclass
class Run:
    scenarios: list[str]
    results: dict[str, Any]
    errors: str

    def result(self, scenario: str) -> dict[str, Any]:
        return self.results.get(scenario, {"observed": {}, "unmet": [f"no result: {self.errors[-1000:]}"]})


def run(client: str, address: str, scenarios: list[str]) -> Run:
    command = [*CLIENTS[client], address, *scenarios]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as child:
        try:
            output, errors = child.communicate(timeout=PROGRAM_DEADLINE_S)
        except subprocess.TimeoutExpired:
            child.kill()
            output, errors = child.communicate()
    lines = [json.loads(line) for line in output.splitlines() if line.startswith(("[", "{"))]
    if not lines:
        return Run(["start"], {}, errors)
    return Run(lines[0], {line["scenario"]: line for line in lines[1:]}, errors)


@contextlib.contextmanager
def rabbitmq() -> Iterator[str]:
    """Yields the address of a RabbitMQ that accepts guest/guest."""
    if address := os.environ.get("FRAMEGATE_PEER_AMQP"):
        yield address
        return
    with brokers.rabbitmq() as peer:
        peer.wait_until_ready()
        peer.call("PUT", "users/guest", {"password": "guest", "tags": ""})
        peer.call("PUT", "permissions/%2F/guest", {"configure": ".*", "write": ".*", "read": ".*"})
        yield f"127.0.0.1:{peer.amqp_port}"


def report(name: str, ours: dict[str, Any], theirs: dict[str, Any]) -> bool:
    # Comparing the text tells true from 1, which Python's equality does not.
    our_text, their_text = (json.dumps(result["observed"], sort_keys=True) for result in (ours, theirs))
    if our_text == their_text and not ours["unmet"] and not theirs["unmet"]:
        print(f"ok - {name}")
        return True
    print(f"not ok - {name}\n    framegate: {our_text}\n    RabbitMQ:  {their_text}")
    for broker, result in (("framegate", ours), ("RabbitMQ", theirs)):
        for expectation in result["unmet"]:
            print(f"    on {broker}, {expectation}")
    return False


def main(arguments: list[str]) -> int:
    selected: dict[str, list[str]] = {}
    for argument in arguments or CLIENTS:
        client, _, scenario = argument.partition(":")
        if client not in CLIENTS:
            sys.exit(f"unknown client '{client}'; expected one of {', '.join(CLIENTS)}")
        selected.setdefault(client, []).extend([scenario] if scenario else [])

    verdicts = []
    with rabbitmq() as peer, ThreadPoolExecutor() as pool:
        for client, scenarios in selected.items():
            running = [pool.submit(run, client, address, scenarios) for address in (os.environ["FRAMEGATE_AMQP"], peer)]
            ours, theirs = (future.result() for future in running)
            for scenario in theirs.scenarios:
                verdicts.append(report(f"{client}: {scenario}", ours.result(scenario), theirs.result(scenario)))
    print(f"{verdicts.count(True)} passed, {verdicts.count(False)} failed")
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
