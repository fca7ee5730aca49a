"""Partitions a cluster of four hosts under load, and checks readiness and that no confirmed message is lost."""

import argparse
import contextlib
import errno
import socket
import sys

from gateway_node import Gateway
from harness import Report, check_history, cluster_under_load, run_suite
from namespaces import bridged_hosts, local_ports_limited
from partitions import LEASE_S, PARTITIONS
from wait import TIMEOUT_S, until

ENVIRONMENT = {
    "FRAMEGATE_CLUSTER__LEASE_MS": str(LEASE_S * 1000),
    # A pause that outlasts this makes every gateway unready. A busy machine can exceed the default.
    "FRAMEGATE_STORAGE__JETSTREAM__TIMEOUT_MS": str(TIMEOUT_S * 1000),
}
LOCAL_PORTS = 4


def exhaust_local_ports(edge: Gateway) -> None:
    with local_ports_limited(edge.host, LOCAL_PORTS), contextlib.ExitStack() as connections:
        for _ in range(LOCAL_PORTS + 1):
            connections.enter_context(socket.create_connection((edge.host.address, edge.port("amqp"))))
        until("the warning", lambda: edge.has_logged("cannot open a link", f"os error {errno.EADDRNOTAVAIL}"))


def main() -> int:
    parser = argparse.ArgumentParser(prog="tests/run --only partitions", description=__doc__)
    parser.add_argument("--partition", action="append", choices=PARTITIONS, help="run this one; may be repeated")
    names = parser.parse_args().partition or list(PARTITIONS)

    def checks(report: Report) -> None:
        options = {"changes": False, "sharded": False, "environment": ENVIRONMENT, "tls": True, "edge": True}
        with bridged_hosts(4) as hosts, cluster_under_load(len(names), hosts=hosts, **options) as (cluster, workload):
            with report.check("an edge without free local ports logs the error"):
                exhaust_local_ports(cluster.edges[0])
            cluster.jetstream.wait_replicated()
            for name in names:
                with report.check(name):
                    PARTITIONS[name](cluster, workload)
            with report.check("no confirmed message is lost"):
                check_history(cluster, workload)

    return run_suite(checks)


if __name__ == "__main__":
    sys.exit(main())
