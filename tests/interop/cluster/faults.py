"""The faults. Each function injects one, waits for its documented effect and repairs it."""

import contextlib
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from random import Random

import clients
import damage
import pika
import streams
from cluster import Cluster
from gateway_node import LEASE_S, Gateway
from jetstream import Node
from revocation import subscribed_token
from wait import until
from workload import Client, Workload

SHARDS = [0, 1]
# A busy machine can cause a takeover at any time, so only this many in a row are blamed on a hung NATS follower.
HUNG_FOLLOWER_ATTEMPTS = 4
# NATS sends each read to a random replica, so one start of a gateway may miss the damage.
STARTS_ON_DAMAGE = 3
# More than `limits.disk_free_min_bytes`.
STREAM_FREE_BYTES = 4 << 20
# Enough for heartbeats, so that the owner keeps the slow gateway's links.
SLOW_BYTES_PER_S = 20_000
# Far more bytes than the socket buffers hold, and than the slow gateway can receive before the suite's timeout.
SLOW_FLOOD_EVENTS = 80


def pick_owner(cluster: Cluster, rng: Random) -> Gateway:
    """Prefers the owner of shard 0, on whose users and vhosts the other shard depends."""
    return cluster.owner(shard=rng.choice([0, *SHARDS]))


def pick_standby(cluster: Cluster, rng: Random) -> Gateway:
    return rng.choice(cluster.without(*cluster.owners()))


def wait_for_survivors(
    cluster: Cluster, workload: Workload, failed: Gateway, vhosts: Sequence[str] = clients.VHOSTS
) -> None:
    """The clients of the failed gateway must lose their exclusive queues in `vhosts`."""
    since, survivors = time.monotonic(), cluster.without(failed)
    cluster.owners(survivors)
    workload.wait_for_progress(survivors)
    workload.wait_for_probes(survivors)
    workload.wait_for_release(failed, since, vhosts)


def wait_until_paused(gateways: Sequence[Gateway]) -> None:
    until("a pause", lambda: all(gateway.is_serving() is False for gateway in gateways))


def wait_until_blocked(workload: Workload) -> None:
    # Longer than the lease, so that the standbys try to claim the shards.
    until("confirms to stop", lambda: time.monotonic() - workload.last_confirmed_at() > 1.5 * LEASE_S)


@contextlib.contextmanager
def flood_consumed(cluster: Cluster, vhost: str) -> Iterator[None]:
    """Empties the flood queue, and keeps it empty in case a last publish arrives late."""
    with Client(clients.consume_flood, cluster.gateways, vhost, interval_s=0.5).running() as consumer:
        until(lambda: f"the flood to be consumed: {consumer.last_error!r}", lambda: consumer.progress_at)
        yield


def kill_owner(cluster: Cluster, workload: Workload, rng: Random) -> None:
    owner = pick_owner(cluster, rng)
    workload.protect_streams(owner)
    with owner.killed():
        wait_for_survivors(cluster, workload, owner)


def freeze_owner(cluster: Cluster, workload: Workload, rng: Random) -> None:
    owner = pick_owner(cluster, rng)
    workload.protect_streams(owner)
    with owner.frozen():
        wait_for_survivors(cluster, workload, owner)


def hand_back(cluster: Cluster, workload: Workload, rng: Random) -> None:
    """Moves shard 1 and then shard 0 to the gateway that last lost shard 0."""
    successor = (cluster.former_owners(0) or [pick_standby(cluster, rng)])[0]
    workload.protect_streams()
    clients.hand_over(1, successor)
    workload.wait_for_progress()
    workload.wait_for_probes(cluster.gateways)
    clients.hand_over(0, successor)


def kill_standby(cluster: Cluster, workload: Workload, rng: Random) -> None:
    standby = pick_standby(cluster, rng)
    workload.protect_streams(standby)
    with standby.killed():
        wait_for_survivors(cluster, workload, standby)


def freeze_standby(cluster: Cluster, workload: Workload, rng: Random) -> None:
    standby = pick_standby(cluster, rng)
    workload.protect_streams(standby)
    with standby.frozen():
        wait_for_survivors(cluster, workload, standby)


def slow_standby(cluster: Cluster, _workload: Workload, rng: Random) -> None:
    """The other gateways must receive a flood of events that the slow one would need minutes for."""
    slow, vhost = pick_standby(cluster, rng), rng.choice(clients.VHOSTS)
    others = cluster.without(slow)
    received: dict[Gateway, list[str]] = {gateway: [] for gateway in cluster.gateways}
    with contextlib.ExitStack() as stack:
        for gateway, names in received.items():
            stack.enter_context(Client(streams.receive_flood, [gateway], vhost, names).running())
        stack.enter_context(Client(streams.flood_subscribers, others, vhost, interval_s=0.02).running())
        until("the flood to reach every gateway", lambda: all(received.values()))
        for peer in others:
            stack.enter_context(peer.peer_network.throttled(slow.pid(), SLOW_BYTES_PER_S))
        goal = max(map(len, received.values())) + SLOW_FLOOD_EVENTS

        def counts() -> dict[str, int]:
            return {gateway.name: len(names) for gateway, names in received.items()}

        until(lambda: f"{goal} events: {counts()}", lambda: all(len(received[other]) >= goal for other in others))
        print(f"events received while {slow.name} was slow: {counts()}")


def revoke_in_partitions(cluster: Cluster, workload: Workload, rng: Random) -> None:
    """Without NATS, a standby gets events but not the revocation. Without its peers, it gets only the revocation."""
    for cut in [cluster.cut_from_nats, cluster.cut_from_peers]:
        with subscribed_token(cluster, workload.history) as revoke, cut(pick_standby(cluster, rng), *cluster.edges):
            revoke()


def cut_owner_from_nats(cluster: Cluster, workload: Workload, rng: Random) -> None:
    """The owner's writes are either dropped, or reach NATS after the takeover."""
    owner = pick_owner(cluster, rng)
    # The clients that it forwards to the owner of another shard stay connected.
    owned = [vhost for vhost, gateway in zip(clients.VHOSTS, cluster.owners(), strict=True) if gateway is owner]
    with owner.nats_network.partitioned(drops=rng.random() < 0.5):
        wait_for_survivors(cluster, workload, owner, owned)
        wait_until_paused([owner])


def cut_owner_from_peers(cluster: Cluster, _workload: Workload, rng: Random) -> None:
    """The owner keeps its lease, so the other gateways cannot serve its shard."""
    owner = pick_owner(cluster, rng)
    with cluster.cut_from_peers(owner):
        # If the shard moves anyway, the former owner is the one that cannot reach it.
        until("a pause", lambda: any(gateway.is_serving() is False for gateway in cluster.gateways))
        time.sleep(LEASE_S / 2)


def isolate_owner(cluster: Cluster, workload: Workload, rng: Random) -> None:
    owner = pick_owner(cluster, rng)
    with owner.nats_network.partitioned(), cluster.cut_from_peers(owner):
        wait_for_survivors(cluster, workload, owner)
        wait_until_paused([owner])


def isolate_standby(cluster: Cluster, workload: Workload, rng: Random) -> None:
    standby = pick_standby(cluster, rng)
    with standby.nats_network.partitioned(), cluster.cut_from_peers(standby):
        wait_for_survivors(cluster, workload, standby)
        wait_until_paused([standby])


def kill_stream_leader(cluster: Cluster, workload: Workload, rng: Random) -> None:
    with cluster.jetstream.stream_leader(rng.choice(SHARDS)).killed():
        workload.wait_for_progress()


def busiest_follower(cluster: Cluster) -> tuple[int, Node] | None:
    """Returns a shard and the follower through which its owner sends the most, or makes the owners reconnect."""
    owners = cluster.owners()
    candidates = [(shard, node) for shard in SHARDS for node in cluster.jetstream.followers(shard)]
    messages = {(shard, node): node.messages_from(owners[shard].name, shard) for shard, node in candidates}
    if any(messages.values()):
        return max(messages, key=messages.__getitem__)
    for owner in set(owners):
        with owner.nats_network.partitioned():
            time.sleep(LEASE_S / 4)
    return None


def freeze_nats_follower(cluster: Cluster, workload: Workload, _rng: Random) -> None:
    """The owner that uses the follower must keep its shard."""
    for _ in range(HUNG_FOLLOWER_ATTEMPTS):
        shard, node = until("an owner to use a follower", lambda: busiest_follower(cluster))
        claims = cluster.owner(shard=shard).claims()
        with node.frozen():
            time.sleep(1.5 * LEASE_S)
            workload.wait_for_progress()
        if cluster.owner(shard=shard).claims()[shard : shard + 1] == claims[shard : shard + 1]:
            return
        print(f"shard {shard} was taken over while {node.name} was frozen")
        cluster.jetstream.wait_replicated()
    raise AssertionError(f"a hung NATS follower caused a takeover {HUNG_FOLLOWER_ATTEMPTS} times in a row")


def pick_follower(cluster: Cluster, rng: Random) -> Node:
    """Returns a NATS node that leads no stream, and can therefore stop without an election."""
    leaders = [cluster.jetstream.stream_leader(shard) for shard in SHARDS]
    return rng.choice([node for node in cluster.jetstream.nodes if node not in leaders])


def restart_on_damage(cluster: Cluster, rng: Random, node: Node, shard: int, corrupt: Callable[[Path], None]) -> None:
    """Restarts a gateway while one replica is damaged, and then replaces that replica."""
    standby = pick_standby(cluster, rng)
    # After a clean stop, NATS trusts its index and does not verify the blocks.
    node.stop()
    corrupt(node.stream_directory(shard))
    node.start()
    until(f"{node.name} to serve reads", lambda: node.serves_reads(shard))
    for _ in range(STARTS_ON_DAMAGE):
        standby.kill()
        standby.start()
        until(f"{standby.name} to load the shards", standby.claims)
    cluster.owners()
    node.replace_disk()


def truncate_replica(cluster: Cluster, _workload: Workload, rng: Random) -> None:
    """Fills a block first, because NATS repairs a truncated block only if it is the last one."""
    shard, node = rng.choice(SHARDS), pick_follower(cluster, rng)
    stream, vhost = node.stream_directory(shard), clients.VHOSTS[shard]
    block = damage.blocks(stream)[-1]
    with Client(clients.flood, cluster.gateways, vhost).running():
        until("a new block", lambda: damage.blocks(stream)[-1] != block)
    restart_on_damage(cluster, rng, node, shard, damage.truncate_block)
    with flood_consumed(cluster, vhost):
        pass


def corrupt_replica(cluster: Cluster, _workload: Workload, rng: Random) -> None:
    restart_on_damage(cluster, rng, pick_follower(cluster, rng), rng.choice(SHARDS), damage.flip_bit)


def lose_quorum(cluster: Cluster, workload: Workload, rng: Random) -> None:
    first, second = rng.sample(cluster.jetstream.nodes, 2)
    with first.killed(), second.killed():
        since = time.monotonic()
        wait_until_paused(cluster.gateways)
        assert workload.last_confirmed_at() < since, "a publish was confirmed without a quorum"


def fill_stream(cluster: Cluster, workload: Workload, rng: Random) -> None:
    """A backlog reaches the stream's limit. Consuming it must unblock the publishers while the limit remains."""
    shard = rng.choice(SHARDS)
    vhost = clients.VHOSTS[shard]
    with cluster.jetstream.limited(shard, STREAM_FREE_BYTES):
        with Client(clients.flood, cluster.gateways, vhost).running() as flood:
            until("a blocked publisher", lambda: isinstance(flood.last_error, pika.exceptions.ConnectionBlockedTimeout))
        with flood_consumed(cluster, vhost):
            workload.wait_for_progress()


def fill_account(cluster: Cluster, workload: Workload, _rng: Random) -> None:
    with cluster.jetstream.full("gateways"):
        wait_until_blocked(workload)


def fill_servers(cluster: Cluster, workload: Workload, _rng: Random) -> None:
    """Unlike a full account, a full server also gives up the leadership of the streams."""
    with cluster.jetstream.full("neighbor"):
        wait_until_blocked(workload)


FAULTS: dict[str, Callable[[Cluster, Workload, Random], None]] = {
    fault.__name__.replace("_", "-"): fault
    for fault in [
        kill_owner,
        freeze_owner,
        hand_back,
        kill_standby,
        freeze_standby,
        slow_standby,
        revoke_in_partitions,
        cut_owner_from_nats,
        cut_owner_from_peers,
        isolate_owner,
        isolate_standby,
        kill_stream_leader,
        freeze_nats_follower,
        truncate_replica,
        corrupt_replica,
        lose_quorum,
        fill_stream,
        fill_account,
        fill_servers,
    ]
}
# To stay short, the default run leaves out the variants whose effects other faults also have.
VARIANTS = {"cut-owner-from-peers", "isolate-standby", "truncate-replica"}
DEFAULT_FAULTS = [name for name in FAULTS if name not in VARIANTS]
