"""Ports for servers that cannot listen on port 0, or that must start again on the same port."""

import socket

_reservations: list[socket.socket] = []


def reserve_port() -> int:
    """Returns a loopback port that the system gives to no other process while this one runs.

    The socket stays bound but does not listen, so a server that sets SO_REUSEADDR can use the port.
    """
    reservation = socket.socket()
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reservation.bind(("127.0.0.1", 0))
    _reservations.append(reservation)
    return reservation.getsockname()[1]
