"""Three gateways and three NATS nodes. The Kafka suite uses them too, so this imports none of the clients."""

import contextlib
import os
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from gateway_node import Gateway
from jetstream import JetStream
from process import LOOPBACK, Host
from tls import create_certificate
from wait import until


class Cluster:
    def __init__(
        self,
        home: Path,
        store_mib: int,
        environment: Mapping[str, str] | None = None,
        binary: Path | None = None,
        on_shard_1: Sequence[str] = (),
        credentials: bool = False,
        tls: bool = False,
        edge: bool = False,
        hosts: Sequence[Host] = (LOOPBACK,) * 4,
    ) -> None:
        """There is a second shard if `on_shard_1` names vhosts. Without `credentials`, clients are anonymous.

        `tls` applies to the links between the gateways, and to their connections to NATS. `edge` adds an edge gateway.
        The first three `hosts` each run a gateway and a NATS node, and the fourth runs the edge.
        """
        placement = dict.fromkeys(on_shard_1, 1)
        certificate = create_certificate(home, {host.address for host in hosts}) if tls else None
        # The faults expect a shard to stay where it is.
        environment = {"FRAMEGATE_CLUSTER__SPREAD_AFTER_MS": "0", **(environment or {})}
        binary = binary or Path(os.environ["FRAMEGATE_BIN"])
        self.jetstream = JetStream(home, hosts, 2 if on_shard_1 else 1, store_mib, certificate)
        self.gateways = [
            Gateway(home, f"g{index}", host, binary, self.jetstream, placement, credentials, certificate, environment)
            for index, host in enumerate(hosts[:3])
        ]
        as_edge = {**environment, "FRAMEGATE_CLUSTER__EDGE": "true"}
        self.edges = [
            Gateway(home, name, hosts[3], binary, self.jetstream, placement, credentials, certificate, as_edge)
            for name in (["e0"] if edge else [])
        ]
        # The owners that `owners` has seen for each shard, oldest first.
        self._past_owners: list[list[Gateway]] = [[], []]

    def start(self) -> None:
        for node in self.jetstream.nodes:
            node.start()
        self.jetstream.wait_healthy()
        for gateway in self.gateways + self.edges:
            gateway.start()

    def restart_gateways(self) -> None:
        for gateway in self.gateways:
            gateway.check_running()
            gateway.kill()
        for gateway in self.gateways:
            gateway.start()

    def close(self) -> None:
        for process in [*self.gateways, *self.edges, *self.jetstream.nodes]:
            process.kill()
        for gateway in self.gateways + self.edges:
            for proxy in gateway.proxies:
                proxy.close()

    def without(self, *excluded: Gateway) -> list[Gateway]:
        return [gateway for gateway in self.gateways if gateway not in excluded]

    def owners(self, among: Sequence[Gateway] | None = None) -> list[Gateway]:
        """Waits until the gateways are ready and agree that they own all shards, and returns each shard's owner."""
        gateways = {gateway.name: gateway for gateway in among or self.gateways}

        def views() -> dict[str, tuple[bool | None, tuple[tuple[str | None, int], ...]]]:
            return {name: (gateway.is_serving(), gateway.claims()) for name, gateway in gateways.items()}

        def probe() -> list[Gateway] | None:
            (is_serving, claims), *others = set(views().values())
            owners = [gateways[owner] for owner, _ in claims if owner in gateways]
            return owners if is_serving and not others and len(owners) == len(claims) else None

        owners = until(lambda: f"agreement on the owners: {views()}", probe)
        for past, owner in zip(self._past_owners, owners, strict=False):
            past.append(owner)
        return owners

    def owner(self, among: Sequence[Gateway] | None = None, shard: int = 0) -> Gateway:
        return self.owners(among)[shard]

    def former_owners(self, shard: int) -> list[Gateway]:
        """Returns the gateways that have owned the shard and no longer do, most recent first."""
        owner = self.owner(shard=shard)
        return [gateway for gateway in dict.fromkeys(reversed(self._past_owners[shard])) if gateway is not owner]

    @contextlib.contextmanager
    def cut_from_nats(self, *gateways: Gateway) -> Iterator[None]:
        with contextlib.ExitStack() as partitions:
            for gateway in gateways:
                partitions.enter_context(gateway.nats_network.partitioned())
            yield

    @contextlib.contextmanager
    def cut_from_peers(self, *gateways: Gateway) -> Iterator[None]:
        """Drops the traffic of the links to and from the gateways."""
        with contextlib.ExitStack() as partitions:
            for gateway in gateways:
                partitions.enter_context(gateway.peer_network.partitioned())
            for peer in self.without(*gateways):
                partitions.enter_context(peer.peer_network.partitioned(pids=[gateway.pid() for gateway in gateways]))
            yield
