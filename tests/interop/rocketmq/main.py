"""Runs the engine scenarios against the version of RocketMQ that the first argument names."""

import functools
import sys
from pathlib import Path

import scenarios
from engine import Engine, Server
from suite import run


class RocketMq(Engine):
    kind = "rocketmq"
    attribute_prefix = ""
    content_type_header = "datacontenttype"

    def __init__(self, version: str, home: Path) -> None:
        launcher = Path(__file__).parents[2] / "engines/rocketmq"
        (home / "rocketmq").mkdir()
        # On a busy disk, a sync can exceed the default of 5 s. Version 5 cannot delete topics without its timer wheel.
        (home / "rocketmq/broker.extra").write_text("syncFlushTimeout=60000\ntimerWheelEnable=true\n")
        server = Server(home, "rocketmq", launcher, [version, home / "rocketmq"])
        super().__init__(f"rocketmq-{version}", "127.0.0.1:9876", server, [f"-Duser.home={home}", "RocketMqClient"])

    def kill(self) -> None:
        # On SIGTERM, the launcher kills the name server and the broker.
        self.server.stop()


if __name__ == "__main__":
    run(functools.partial(RocketMq, sys.argv[1]), [scenarios.CONCURRENT, scenarios.LAST], sys.argv[2:])
