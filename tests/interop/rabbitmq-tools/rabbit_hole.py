"""Runs rabbit-hole's suite against a new server. Fails if a spec fails that tests/interop/results.md omits."""

import json
import os
import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import brokers

MODULE = "github.com/michaelklishin/rabbit-hole/v3@v3.5.0"
HOME = Path(os.environ["FRAMEGATE_INTEROP"])
# These specs name outside hosts.
SKIPPED = "(?i)shovel|federation|/api/parameters"
# Specs of endpoints that framegate does not have.
UNSUPPORTED = re.compile(
    r"(?i)feature flags|deprecated.features|Global parameters (PUT|GET)|certificate-expiration|quorum-critical"
)
FULL_ACCESS = {"configure": ".*", "write": ".*", "read": ".*"}
DEFINITIONS = {
    "vhosts": [{"name": "rabbit/hole"}],
    "users": [
        {"name": "guest", "password": "guest", "tags": "administrator"},
        {"name": "policymaker", "password": "policymaker", "tags": "policymaker"},
    ],
    "permissions": [
        {"user": user, "vhost": vhost, **FULL_ACCESS}
        for user, vhost in (("guest", "/"), ("guest", "rabbit/hole"), ("policymaker", "/"))
    ],
}


def copy_suite(broker: brokers.Broker) -> Path:
    """The suite has literal addresses, so the copy gets those of the server. Nothing else is changed."""
    download = subprocess.run(["go", "mod", "download", "-json", MODULE], cwd=HOME, stdout=subprocess.PIPE, check=True)
    suite = HOME / "suite"
    shutil.rmtree(suite, ignore_errors=True)
    shutil.copytree(json.loads(download.stdout)["Dir"], suite, copy_function=shutil.copyfile)
    ports = {"5672": str(broker.amqp_port), "15672": str(broker.http_port)}
    for file in suite.glob("*_test.go"):
        text = file.read_text().replace("localhost:5672", "127.0.0.1:5672")
        file.write_text(re.sub(r"\b1?5672\b", lambda port: ports[port[0]], text))
    return suite


def main(arguments: list[str]) -> int:
    report = HOME / "report.json"
    report.unlink(missing_ok=True)
    with brokers.framegate() as broker:
        broker.wait_until_ready()
        broker.call("POST", "definitions", DEFINITIONS)
        suite = copy_suite(broker)
        subprocess.run(["go", "test", "-c", "-vet=off", "-o", HOME / "suite.test", "."], cwd=suite, check=True)
        command = [str(HOME / "suite.test"), f"-ginkgo.skip={SKIPPED}", f"-ginkgo.json-report={report}", *arguments]
        with (HOME / "log").open("wb") as log:
            env = {**os.environ, "GOMEGA_DEFAULT_EVENTUALLY_TIMEOUT": "5s"}
            subprocess.run(command, cwd=suite, env=env, stdout=log, stderr=log, check=False)
    counts: Counter[str] = Counter()
    for spec in json.loads(report.read_text())[0]["SpecReports"]:
        if spec["LeafNodeType"] != "It":
            continue
        name, state = " ".join([*spec["ContainerHierarchyTexts"], spec["LeafNodeText"]]), spec["State"]
        if state not in ("passed", "skipped"):
            state = "unsupported" if UNSUPPORTED.search(name) else "failed"
            print(f"{state}: {name}")
        counts[state] += 1
    print(", ".join(f"{counts[state]} {state}" for state in ("passed", "failed", "unsupported", "skipped")))
    print(f"The suite's output is in {HOME / 'log'}")
    return 1 if counts["failed"] or not counts["passed"] else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
