"""Runs the engine scenarios, and those that only Kafka supports, against a Kafka broker."""

import os
import sys
from pathlib import Path

import scenarios
from engine import Engine, Record, Server
from failover import cluster_failover
from reading import check_offset_reset
from shared import shared_group
from suite import Suite, run


class Kafka(Engine):
    kind = "kafka"
    attribute_prefix = "ce_"
    content_type_header = "content-type"

    def __init__(self, home: Path) -> None:
        address = os.environ["KAFKA_BROKER"]
        ports = [listener.rpartition(":")[2] for listener in [address, os.environ["KAFKA_CONTROLLER"]]]
        launcher = Path(__file__).parents[2] / "engines/kafka"
        server = Server(home, "kafka", launcher, [home / "kafka", *ports, "auto.create.topics.enable=false"])
        client_arguments = ["-Dorg.slf4j.simpleLogger.defaultLogLevel=off", "KafkaClient", address]
        super().__init__("kafka", address, server, client_arguments)

    def truncate(self, topic: str, offset: int) -> None:
        """Deletes the records of partition 0 below `offset`, as retention does."""
        self._call("truncate", topic=topic, offset=offset)


def offset_below_start(suite: Suite) -> None:
    def expire(topic: str) -> list[str]:
        names = [f"new-{offset}" for offset in range(10, 20)]
        suite.engine.write(topic, [Record.named(name) for name in names])
        suite.engine.truncate(topic, 15)
        return names[5:]

    with suite.check("records that expired unread are reported, and reading resumes at the earliest one"):
        check_offset_reset(suite, "truncated", expire)


if __name__ == "__main__":
    concurrent = [*scenarios.CONCURRENT, offset_below_start, shared_group, cluster_failover]
    run(Kafka, [concurrent, scenarios.LAST], sys.argv[1:])
