"""Runs every kind of client against every gateway, and records a history for the checker."""

import contextlib
import functools
import itertools
import threading
import time
from collections.abc import Callable, Iterator, Sequence

import clients
import locks
import streams
from changes import Changes, Directory, Prober, change_bindings, is_accepted, record_use
from checker import missing, unreleased
from clients import VHOSTS, Session, retry
from gateway_node import Gateway
from history import History
from wait import until

# Each client has one request in flight and pauses after it, unless the suite is waiting for its progress.
PUBLISH_INTERVAL_S = 0.7
CHANGE_INTERVAL_S = 10
HOLD_INTERVAL_S = 0.6
CONTEND_INTERVAL_S = 1
ONLY_WHEN_HURRIED = threading.TIMEOUT_MAX
RECONNECT_DELAY_S = 0.4
# The number of the latest changes of the directory that are probed again after the final restart.
FINAL_PROBES = 24


class Client(threading.Thread):
    """Repeats `session(gateway, *args)` until it is stopped, moving to the next of `gateways` after each error."""

    def __init__(
        self, session: Callable[..., Session], gateways: Sequence[Gateway], *args: object, interval_s: float = 0
    ) -> None:
        place = "/".join(gateway.name for gateway in gateways) + "".join(f" in {a}" for a in args if a in VHOSTS)
        super().__init__(name=f"{session.__name__} on {place}", daemon=True)
        self.gateways = gateways
        # When the latest completed operation began.
        self.progress_at = 0.0
        self.last_error: BaseException | None = None
        self._session, self._session_args, self._interval_s = session, args, interval_s
        self._hurried, self._stopping = threading.Event(), threading.Event()

    def hurry(self) -> None:
        """Ends the current or the next pause."""
        self._hurried.set()

    def stop(self) -> None:
        self._stopping.set()
        self.hurry()

    def run(self) -> None:
        for gateway in itertools.cycle(self.gateways):
            try:
                started = time.monotonic()
                with contextlib.closing(self._session(gateway, *self._session_args)) as session:
                    for completed in session:
                        if completed:
                            self.progress_at = started
                        if self._hurried.wait(self._interval_s):
                            self._hurried.clear()
                        if self._stopping.is_set():
                            return
                        started = time.monotonic()
            except clients.ERRORS as error:
                self.last_error = error
            if self._stopping.wait(RECONNECT_DELAY_S):
                return

    @contextlib.contextmanager
    def running(self) -> Iterator["Client"]:
        self.start()
        try:
            yield self
        finally:
            self.stop()


class Workload:
    def __init__(self, gateways: Sequence[Gateway], edges: Sequence[Gateway], changes: bool = True) -> None:
        """`edges` get only subscribers.

        `changes` adds the clients that change bindings and the directory, and that hold exclusive queues.
        """
        self.history = History()
        self._gateways, self._edges = gateways, edges
        self._publishers: list[Client] = []
        self._consumers: list[Client] = []
        self._changers: list[Client] = []
        # A change of the directory during a failover may wait out the old owner, so nothing waits for these.
        self._background: list[Client] = []
        self._probers: list[tuple[Gateway, Prober]] = []
        self._subscribers: list[tuple[Gateway, streams.Subscriber]] = []
        self._directory = Directory()
        self._add_traffic()
        if changes:
            self._add_changes()
        self._clients = self._publishers + self._consumers + self._changers + self._background

    def _add_traffic(self) -> None:
        publisher = functools.partial(Client, interval_s=PUBLISH_INTERVAL_S)
        for gateway in self._gateways:
            for vhost in VHOSTS:
                self._publishers.append(publisher(clients.publish_messages, [gateway], self.history, vhost))
                self._consumers.append(Client(clients.consume_messages, [gateway], self.history, vhost))
                self._publishers.append(publisher(streams.publish_events, [gateway], self.history, vhost))
            self._publishers.append(publisher(clients.push_jobs, [gateway], self.history))
            self._consumers.append(Client(clients.run_jobs, [gateway], self.history))
        for gateway, vhost, protocol in itertools.product([*self._gateways, *self._edges], VHOSTS, streams.READERS):
            subscriber = streams.Subscriber(f"{protocol} on {gateway.name}", streams.READERS[protocol])
            self._subscribers.append((gateway, subscriber))
            self._consumers.append(Client(subscriber.subscribe, [gateway], self.history, vhost))
        roaming = streams.Subscriber("roaming", streams.read_sse)
        self._consumers.append(Client(roaming.subscribe, self._gateways, self.history, VHOSTS[1]))

    def _add_changes(self) -> None:
        history, bindings = self.history, {vhost: Changes() for vhost in VHOSTS}
        for index, gateway in enumerate(self._gateways):
            here, previous = [gateway], self._gateways[index - 1]
            self._background.append(Client(self._directory.change_directory, here, interval_s=CHANGE_INTERVAL_S))
            self._changers.append(Client(self._directory.change_directory, here, interval_s=ONLY_WHEN_HURRIED))
            for vhost in VHOSTS:
                publisher, visitor = Prober(bindings[vhost]), Prober(self._directory.changes)
                self._probers += [(gateway, publisher), (gateway, visitor)]
                self._changers += [
                    Client(change_bindings, here, bindings[vhost], vhost, interval_s=CHANGE_INTERVAL_S),
                    Client(publisher.use_bindings, here, history, vhost),
                    Client(visitor.use_directory, here, history, vhost),
                    Client(locks.hold_lock, here, history, vhost, interval_s=HOLD_INTERVAL_S),
                    Client(locks.contend_for_lock, here, history, previous, vhost, interval_s=CONTEND_INTERVAL_S),
                ]

    def start(self) -> None:
        retry(clients.declare, self._gateways[0])
        for vhost in VHOSTS:
            retry(streams.post_event, self._gateways[0], vhost, "first")
        for client in self._clients:
            client.start()

    def close(self) -> None:
        for client in self._clients:
            client.stop()

    def wait_for_progress(self, gateways: Sequence[Gateway] | None = None, edges: bool = True) -> None:
        """Waits until the schedule has run, and each client of `gateways` and the edges has done a new operation."""
        selected = {*(gateways or self._gateways), *(self._edges if edges else [])}
        awaited = self._publishers + self._consumers + self._changers
        awaited = [client for client in awaited if selected.issuperset(client.gateways)]
        since, cron_jobs = time.monotonic(), len(self.history.cron_jobs)

        def stalled() -> dict[str, BaseException | None]:
            for gateway in selected:
                gateway.check_running()
            return {client.name: client.last_error for client in awaited if client.progress_at < since}

        for client in awaited:
            client.hurry()
        until(lambda: f"progress of {stalled()}", lambda: not stalled())
        until("a cron job", lambda: len(self.history.cron_jobs) > cron_jobs)

    def protect_streams(self, failing: Gateway | None = None) -> None:
        """Requires from now on that the topic streams of all gateways but `failing` stay open.

        A stream that began on its shard's owner is exempt, because a busy machine can depose that owner at any time.
        """
        protected = [subscriber for gateway, subscriber in self._subscribers if gateway is not failing]
        until("the streams to be open", lambda: all(s.began_on_owner is not None for s in protected))
        for subscriber in protected:
            subscriber.must_stay_open = True

    def unprotect_streams(self) -> None:
        for _, subscriber in self._subscribers:
            subscriber.must_stay_open = False

    def wait_for_probes(self, gateways: Sequence[Gateway]) -> None:
        """Waits until the latest changes have been probed through `gateways`, which gives the others time too."""
        caught_up = [prober.catching_up() for gateway, prober in self._probers if gateway in gateways]
        until("the probes of the latest changes", lambda: all(is_done() for is_done in caught_up))

    def wait_for_release(self, gateway: Gateway, failed: float, vhosts: Sequence[str]) -> None:
        """Waits until other clients have acquired the exclusive queues of the clients of a failed gateway."""
        queues = [locks.lock_name(gateway, vhost) for vhost in vhosts]
        held = functools.partial(unreleased, self.history.holds, queues, gateway.name, failed)
        until(lambda: f"the release of {held()}", lambda: not held())

    def last_confirmed_at(self) -> float:
        """Returns when the latest confirmed publish began."""
        return max(client.progress_at for client in self._publishers)

    def stop_publishers(self) -> None:
        """Stops all clients but the consumers."""
        writers = self._publishers + self._changers + self._background
        for client in writers:
            client.stop()

        def running() -> list[str]:
            return [client.name for client in writers if client.is_alive()]

        until(lambda: f"{running()} to stop", lambda: not running())

    def read_stored(self, gateway: Gateway) -> None:
        """Adds the final state of the queues, the topics, the schedule and the directory to the history."""
        history = self.history
        history.cron_executions, history.cron_next_ms = retry(clients.read_schedule, gateway)
        for vhost in VHOSTS:
            retry(streams.post_event, gateway, vhost, streams.LAST_EVENT)
            history.backlog += retry(clients.read_queue, gateway, vhost, "backlog")
            history.routed += retry(clients.read_queue, gateway, vhost, "routed")
            history.topics[vhost] = retry(streams.read_topic, gateway, history, vhost)
        for resource in self._directory.changes.log[-FINAL_PROBES:]:
            retry(record_use, gateway, history, resource, lambda used, _: is_accepted(gateway, VHOSTS[1], used))

    def drain(self, gateway: Gateway) -> None:
        """Lets the consumers catch up. After a timeout, the checker reports what they are missing."""
        history = self.history

        def caught_up() -> bool:
            streams_ended = all(streams.LAST_EVENT in stream for stream in history.streams.values())
            return streams_ended and not missing(history.confirmed_messages, history.delivered_messages)

        # Jobs that are still queued must not be reported as lost.
        until("the job queue to drain", lambda: not retry(clients.has_unfinished_jobs, gateway))
        with contextlib.suppress(TimeoutError):
            until("the consumers", caught_up)
