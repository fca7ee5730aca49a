"""A TCP proxy on loopback that can lose all traffic, as a cut cable does."""

import socket
import threading
from contextlib import suppress


class Network:
    def __init__(self, port):
        self.target = port
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port = self.listener.getsockname()[1]
        # The bytes that may still pass, or None for any number.
        self.budget = None
        self.is_cut = threading.Event()
        threading.Thread(target=self.accept, daemon=True).start()

    def cut_after(self, size):
        """Lets `size` more bytes pass, so that the cut falls into the middle of a transfer."""
        self.is_cut.clear()
        self.budget = size

    def restore(self):
        self.budget = None

    def accept(self):
        while True:
            client, _ = self.listener.accept()
            try:
                if self.budget is not None and self.budget <= 0:
                    raise ConnectionRefusedError
                server = socket.create_connection(("127.0.0.1", self.target))
            except OSError:
                client.close()
                continue
            has_lost = threading.Event()
            for ends in ((client, server), (server, client)):
                ends[0].setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                threading.Thread(target=self.copy, args=(*ends, has_lost), daemon=True).start()

    def copy(self, source, target, has_lost):
        with suppress(OSError):
            while data := source.recv(4096):
                budget = self.budget
                if budget is not None and budget <= 0:
                    has_lost.set()
                    self.is_cut.set()
                elif budget is not None:
                    self.budget = budget - len(data)
                # Neither end learns of the loss, so the connection stays silent for good.
                if not has_lost.is_set():
                    target.sendall(data)
        if not has_lost.is_set():
            with suppress(OSError):
                target.shutdown(socket.SHUT_RDWR)
