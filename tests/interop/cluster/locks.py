"""Sessions that compete for exclusive queues.

In each vhost, a client of every gateway holds one queue, and a client of the next gateway keeps trying to take it.
"""

import time
from typing import Any

import clients
import pika
from clients import Session
from gateway_node import Gateway
from history import History, Hold

RESOURCE_LOCKED = 405


def lock_name(holder: Gateway, vhost: str) -> str:
    return f"lock of {holder.name} in {vhost}"


def acquire(gateway: Gateway, history: History, channel: Any, queue: str) -> Hold | None:
    """Returns None, with the channel closed, if another connection holds the queue."""
    started = time.monotonic()
    try:
        channel.queue_declare(queue, exclusive=True)
    except pika.exceptions.ChannelClosedByBroker as error:
        if error.reply_code != RESOURCE_LOCKED:
            raise
        return None
    hold = Hold(queue, gateway.name, time.monotonic(), started)
    history.holds.append(hold)
    return hold


def use(channel: Any, hold: Hold) -> None:
    """Only the holder gets an answer, and the request needs no write, so a stale owner could give one."""
    started = time.monotonic()
    channel.basic_get(hold.queue)
    hold.last_used = started


def hold_lock(gateway: Gateway, history: History, vhost: str) -> Session:
    with clients.amqp_channel(gateway, vhost) as channel:
        hold = acquire(gateway, history, channel, lock_name(gateway, vhost))
        while hold:
            use(channel, hold)
            yield True


def contend_for_lock(gateway: Gateway, history: History, holder: Gateway, vhost: str) -> Session:
    """Gives the queue up at once, by closing the connection."""
    with clients.amqp_connection(gateway, vhost) as connection:
        while not acquire(gateway, history, connection.channel(), lock_name(holder, vhost)):
            yield True
    yield True
