"""A blocking wrapper around Qpid Proton that leaves credit and settlement to the scenario."""

import uuid
from urllib.parse import quote

from harness import URL, WAIT_S
from proton import Delivery, Endpoint, Handler, Link, Message, symbol
from proton.reactor import LinkOption
from proton.utils import BlockingConnection

OUTCOMES = {
    Delivery.ACCEPTED: "accepted",
    Delivery.REJECTED: "rejected",
    Delivery.RELEASED: "released",
    Delivery.MODIFIED: "modified",
}


def queue_address(name):
    return f"/queues/{quote(name, safe='')}"


class Configure(LinkOption):
    def __init__(self, functions):
        self.functions = functions

    def apply(self, link):
        for function in self.functions:
            function(link)


def settled(link):
    link.snd_settle_mode = Link.SND_SETTLED


def unsettled(link):
    link.snd_settle_mode = Link.SND_UNSETTLED


def paired(link):
    link.properties = {symbol("paired"): True}
    link.source.address = link.target.address = "/management"


class Peer(Handler):
    """One link. It handles the link's errors itself, so that they leave the connection open."""

    def __init__(self, client):
        self.client = client
        self.link = None
        self.inbox = []
        self.partial = b""

    def on_delivery(self, event):
        delivery = event.delivery
        if not self.link.is_receiver or not delivery.readable:
            return
        # Reading each part as it arrives reopens the session window.
        self.partial += self.link.recv(delivery.pending) or b""
        if not delivery.partial:
            message = Message()
            message.decode(self.partial)
            self.partial = b""
            self.link.advance()
            self.inbox.append((message, delivery))

    def on_link_remote_close(self, _event):
        self.link.close()

    def error(self):
        """Waits until the broker detaches the link, and returns the error condition."""
        self.client.wait(lambda: self.link.state & Endpoint.REMOTE_CLOSED, "a detach")
        return self.link.remote_condition and str(self.link.remote_condition.name)

    def close(self):
        self.link.close()
        self.error()

    def send(self, message):
        """Sends a message or a string, and returns the outcome unless the link is pre-settled."""
        delivery = self.start(message)
        if self.link.snd_settle_mode == Link.SND_SETTLED:
            return None
        return self.outcome(delivery)

    def start(self, message):
        self.client.wait(lambda: self.link.credit > 0, "credit")
        return self.link.send(message if isinstance(message, Message) else Message(body=message))

    def outcome(self, delivery):
        self.client.wait(lambda: delivery.settled, "an outcome")
        outcome = OUTCOMES[delivery.remote_state]
        delivery.settle()
        return outcome

    def take(self):
        """Returns the next message and its delivery, and grants one credit if the link has none."""
        if not self.inbox and self.link.credit == 0:
            self.link.flow(1)
        self.client.wait(lambda: self.inbox, "a message")
        return self.inbox.pop(0)

    def accept(self):
        message, delivery = self.take()
        settle(delivery, Delivery.ACCEPTED)
        return message

    def drain(self, credit=100):
        """Accepts what the broker has, and returns the bodies."""
        self.link.drain(credit)
        self.client.wait(lambda: not self.link.draining(), "the end of a drain")
        self.link.drain_mode = False
        return [self.accept().body for _ in range(len(self.inbox))]


def settle(delivery, outcome):
    delivery.update(outcome)
    delivery.settle()


class Client:
    def __init__(self, test, url=URL, **options):
        self.test = test
        self.blocking = BlockingConnection(url, timeout=WAIT_S, **{"allowed_mechs": "PLAIN", **options})
        test.defer(self.close)
        self.session = self.begin()
        self.management = None

    def close(self):
        # BlockingConnection.close() would also free the connection while scenarios still refer to its links.
        connection = self.blocking.conn
        connection.close()
        self.wait(lambda: not connection.state & Endpoint.REMOTE_ACTIVE, "a close")

    def begin(self, capacity=None):
        session = self.blocking.conn.session()
        if capacity:
            session.incoming_capacity = capacity
        session.open()
        return session

    def wait(self, condition, what):
        self.blocking.wait(condition, msg=f"waiting for {what}")

    def attach(self, create, address, configure, name, session):
        peer = Peer(self)
        peer.link = create(
            session or self.session, address, name=name or str(uuid.uuid4()), handler=peer, options=Configure(configure)
        )
        self.wait(lambda: not peer.link.state & Endpoint.REMOTE_UNINIT, "an attach")
        return peer

    def sender(self, address, *configure, name=None, session=None):
        return self.attach(self.blocking.container.create_sender, address, configure, name, session)

    def receiver(self, address, *configure, name=None, session=None):
        return self.attach(self.blocking.container.create_receiver, address, configure, name, session)

    def request(self, method, path, body=None):
        """Sends a request on the management link, and returns the response."""
        if not self.management:
            self.management = (
                self.sender("/management", settled, paired, name="management"),
                self.receiver("/management", settled, paired, name="management"),
            )
        sender, receiver = self.management
        # RabbitMQ needs the credit for the response before the request arrives.
        receiver.link.flow(1)
        sender.send(NullBodyMessage(id="request", address=path, subject=method, reply_to="$me", body=body))
        return receiver.take()[0]

    def call(self, method, path, body=None):
        response = self.request(method, path, body)
        assert response.subject.startswith("2"), f"{method} {path}: {response.subject} {response.body}"
        return response.body

    def queue(self, suffix, arguments=None, bodies=()):
        """Declares a queue, fills it, and returns its address."""
        address = queue_address(self.test.name(suffix))
        self.call("PUT", address, {"durable": True, "arguments": arguments or {}})
        if bodies:
            sender = self.sender(address)
            for body in bodies:
                assert sender.send(body) == "accepted"
        return address

    def exchange(self, suffix, kind):
        address = f"/exchanges/{self.test.name(suffix)}"
        self.call("PUT", address, {"type": kind, "durable": True, "arguments": {}})
        return address

    def bind(self, exchange, queue, key, arguments=None):
        binding = {"source": self.test.name(exchange), "destination_queue": self.test.name(queue)}
        self.call("POST", "/bindings", {**binding, "binding_key": key, "arguments": arguments or {}})

    def ready(self, address):
        return int(self.call("GET", address)["message_count"])


class NullBodyMessage(Message):
    """Proton omits an empty body, but a management request needs an amqp-value section that holds null."""

    def encode(self):
        return super().encode() + (b"\x00\x53\x77\x40" if self.body is None else b"")
