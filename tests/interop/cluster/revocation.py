"""Revokes a token that has subscribers on every gateway."""

import contextlib
import time
from collections.abc import Callable, Iterator

import streams
from changes import add
from clients import VHOSTS, bearer, retry, unique_name
from cluster import Cluster
from gateway_node import HTTP, LEASE_S, Gateway
from history import History, RevokedStream
from wait import TIMEOUT_S, until
from workload import Client

# A stored change is in effect on every owner after this time, even if its request was interrupted.
DIRECTORY_AGE_MAX_S = 10


def create_token(gateway: Gateway) -> tuple[str, str]:
    name = unique_name(gateway)
    return name, add(gateway, "token", name)


def delete_token(cluster: Cluster, name: str) -> float:
    """Returns when the deletion was complete. It asks the owner, which a partition may separate from any other."""
    for gateway in cluster.gateways:
        if [owner for owner, _ in gateway.claims()[:1]] == [gateway.name]:
            url = gateway.url(f"/admin/v1/tokens/{name}")
            status = HTTP.request("DELETE", url, headers=bearer(), timeout=TIMEOUT_S).status
            if status < 300 or status == 404:
                return time.monotonic() + (DIRECTORY_AGE_MAX_S if status == 404 else 0)
    raise ConnectionError("no owner of shard 0 has deleted the token")


def wait_for_later_events(history: History, since: float) -> None:
    """Waits until each vhost has delivered an event whose publish began after `since`."""

    def waiting() -> set[str]:
        newest = [(vhost, names[-1]) for (vhost, _), names in list(history.streams.items()) if names]
        return set(VHOSTS) - {vhost for vhost, name in newest if history.event_starts.get(name, 0) > since}

    until(lambda: f"a later event in {waiting()}", lambda: not waiting())


@contextlib.contextmanager
def subscribed_token(cluster: Cluster, history: History) -> Iterator[Callable[[], None]]:
    """Subscribes with a new token over each protocol, to each vhost and on each gateway.

    It yields a function that revokes the token, and returns once events have been published more than a lease later.
    The checker requires that none of these arrives. At the end, the gateways must have closed all the streams.
    """
    name, token = retry(create_token, cluster.owner())
    opened: list[RevokedStream] = []

    def revoke() -> None:
        deadline = retry(delete_token, cluster, name) + LEASE_S
        for stream in opened:
            stream.deadline = deadline
        wait_for_later_events(history, deadline)

    def wait_for_all(description: str, is_done: Callable[[RevokedStream], object]) -> None:
        until(lambda: f"{description} {[s.name for s in opened if not is_done(s)]}", lambda: all(map(is_done, opened)))

    with contextlib.ExitStack() as running:
        for gateway in cluster.gateways + cluster.edges:
            for vhost in VHOSTS:
                for protocol, read in streams.READERS.items():
                    opened.append(RevokedStream(f"{protocol} on {gateway.name} in {vhost}"))
                    arguments = (history, vhost, read, token, opened[-1])
                    running.enter_context(Client(streams.subscribe_until_revoked, [gateway], *arguments).running())
        history.revoked_streams += opened
        wait_for_all("an event for", lambda stream: stream.events)
        yield revoke
        wait_for_all("the end of", lambda stream: stream.has_ended)
