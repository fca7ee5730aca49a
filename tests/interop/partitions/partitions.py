"""The partitions. Each function cuts the network, checks which gateways are ready, and repairs the network."""

import contextlib
import functools
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import clients
from cluster import Cluster
from gateway_node import Gateway
from namespaces import partitioned
from wait import until
from workload import Workload

# Longer than the default, so that a busy machine neither causes a takeover nor misses the limit of three leases.
LEASE_S = 5
PROBE_INTERVAL_S = 0.25


def all_but(cluster: Cluster, *excluded: Gateway) -> list[Gateway]:
    return [gateway for gateway in cluster.gateways + cluster.edges if gateway not in excluded]


def beside_nats_leader(cluster: Cluster) -> Gateway:
    leader = cluster.jetstream.stream_leader(0)
    return next(gateway for gateway in cluster.gateways if gateway.host == leader.host)


def beside_nats_follower(cluster: Cluster) -> Gateway:
    """Prefers the owner, which saves a handover."""
    candidates = cluster.without(beside_nats_leader(cluster))
    return owner if (owner := cluster.owner()) in candidates else candidates[0]


def make_owner(cluster: Cluster, workload: Workload, gateway: Gateway) -> Gateway:
    clients.hand_over(0, gateway)
    wait_for_rejoin(cluster, workload)
    return gateway


def wait_for_rejoin(cluster: Cluster, workload: Workload) -> None:
    cluster.jetstream.wait_replicated()
    cluster.owners(all_but(cluster))
    workload.wait_for_progress()


def wait_for_late_confirm(workload: Workload) -> None:
    """Waits for the confirm of a publish that starts after two leases, by when a gateway would have noticed a cut."""
    late = time.monotonic() + 2 * LEASE_S
    until("a confirm during the partition", lambda: workload.last_confirmed_at() > late)


@contextlib.contextmanager
def staying_ready(gateways: Sequence[Gateway]) -> Iterator[None]:
    """Probes the gateways like a load balancer, and fails if one reports that it is not ready."""
    done = threading.Event()

    def probe(gateway: Gateway) -> None:
        while not done.wait(PROBE_INTERVAL_S):
            reason = gateway.unready_reason()
            assert not reason, f"{gateway.name} was not ready at {time.strftime('%H:%M:%S')}: {reason}"

    with ThreadPoolExecutor(len(gateways)) as pool:
        probes = [pool.submit(probe, gateway) for gateway in gateways]
        try:
            yield
        finally:
            done.set()
    for finished in probes:
        finished.result()


def is_closed(connection: Any) -> bool:
    with contextlib.suppress(*clients.ERRORS):
        connection.process_data_events()
    return bool(connection.is_closed)


def check_cut_off(
    cluster: Cluster, workload: Workload, cut_off: Sequence[Gateway], partition: contextlib.AbstractContextManager[None]
) -> None:
    """The gateways in `cut_off` must turn unready, close an idle client, and rejoin. The others must keep serving."""
    healthy = all_but(cluster, *cut_off)
    idle = [clients.retry(clients.amqp_connection, gateway, "/") for gateway in cut_off]
    with staying_ready(healthy):
        with partition:
            cut_at = time.monotonic()
            for gateway in cut_off:
                reason = until(f"{gateway.name} to be unready", gateway.unready_reason)
                leases = (time.monotonic() - cut_at) / LEASE_S
                print(f"{gateway.name} is unready after {leases:.1f} leases")
                assert leases <= 3 and "cut off" in reason, reason
            for gateway, connection in zip(cut_off, idle, strict=True):
                # Shorter than the timeout after which every gateway closes its clients.
                until(f"{gateway.name} to close its client", functools.partial(is_closed, connection), 3 * LEASE_S)
            workload.wait_for_progress(healthy, edges=False)
            assert all(gateway.unready_reason() for gateway in cut_off), "a gateway is ready while it is cut off"
        wait_for_rejoin(cluster, workload)


def isolate(cluster: Cluster, workload: Workload, gateway: Gateway) -> None:
    others = [other.host for other in all_but(cluster, gateway)]
    check_cut_off(cluster, workload, [gateway], partitioned(gateway.host, others))


def isolate_owner(cluster: Cluster, workload: Workload) -> None:
    isolate(cluster, workload, make_owner(cluster, workload, beside_nats_follower(cluster)))


def isolate_owner_and_nats_leader(cluster: Cluster, workload: Workload) -> None:
    isolate(cluster, workload, make_owner(cluster, workload, beside_nats_leader(cluster)))


def isolate_standby(cluster: Cluster, workload: Workload) -> None:
    isolate(cluster, workload, cluster.without(cluster.owner(), beside_nats_leader(cluster))[0])


def isolate_edge(cluster: Cluster, workload: Workload) -> None:
    isolate(cluster, workload, cluster.edges[0])


def cut_links_to_owner(cluster: Cluster, workload: Workload) -> None:
    """The owner reaches NATS and keeps its shard, so it is the only gateway that can serve clients."""
    owner = cluster.owner()
    others = all_but(cluster, owner)
    partition = partitioned(owner.host, [other.host for other in others], [owner.port("cluster")])
    check_cut_off(cluster, workload, others, partition)


def cut_routes_of_nats_leader(cluster: Cluster, workload: Workload) -> None:
    """NATS holds an election, which pauses the whole cluster."""
    leader = cluster.jetstream.stream_leader(0)
    followers = [node for node in cluster.jetstream.nodes if node is not leader]
    routes = [node.route_port for node in cluster.jetstream.nodes]
    with staying_ready(all_but(cluster)):
        with partitioned(leader.host, [node.host for node in followers], routes):
            wait_for_late_confirm(workload)
        wait_for_rejoin(cluster, workload)


def cut_between_two_hosts(cluster: Cluster, workload: Workload) -> None:
    """The NATS leader's host and one other host cannot reach each other, so NATS may repeat its election."""
    first = beside_nats_leader(cluster)
    second = cluster.without(first)[0]
    # If one of the two becomes the owner, the other is cut off.
    with staying_ready(all_but(cluster, first, second)):
        with partitioned(first.host, [second.host]):
            wait_for_late_confirm(workload)
        wait_for_rejoin(cluster, workload)


PARTITIONS: dict[str, Callable[[Cluster, Workload], None]] = {
    partition.__name__.replace("_", "-"): partition
    for partition in [
        isolate_owner,
        isolate_owner_and_nats_leader,
        isolate_standby,
        isolate_edge,
        cut_links_to_owner,
        cut_routes_of_nats_leader,
        cut_between_two_hosts,
    ]
}
