"""Scenarios for RabbitMQ's AMQP 1.0 client for Python."""

import rabbitmq_amqp_python_client as rabbit
from harness import ADDRESS, ROUTING, TOPICS, URL, WAIT_S, main, scenario
from rabbitmq_amqp_python_client import AddressHelper, ConsumerSettleStrategy, Delivery, Message


def text(message):
    return bytes(message.body).decode()


def failure(action):
    """Returns the error condition of a failed call, or the class of its exception."""
    try:
        action()
    except (Exception, rabbit.ValidationCodeException) as error:
        return getattr(error, "condition", None) or type(error).__name__
    return None


class Client:
    def __init__(self, test, url=f"{URL}/"):
        self.test = test
        no_recovery = rabbit.RecoveryConfiguration(active_recovery=False)
        self.connection = rabbit.Environment(uri=url, recovery_configuration=no_recovery).connection()
        self.connection.dial()
        test.defer(self.connection.close)
        self.management = self.connection.management()

    def queue(self, suffix, kind=rabbit.ClassicQueueSpecification, **settings):
        self.management.declare_queue(kind(name=self.test.name(suffix), **settings))
        return AddressHelper.queue_address(self.test.name(suffix))

    def exchange(self, suffix, kind):
        name = self.test.name(suffix)
        self.management.declare_exchange(rabbit.ExchangeSpecification(name, exchange_type=rabbit.ExchangeType(kind)))
        return name

    def bind(self, exchange, suffix, key):
        return self.management.bind(rabbit.ExchangeToQueueBindingSpecification(exchange, self.test.name(suffix), key))

    def ready(self, suffix):
        return int(self.management.queue_info(self.test.name(suffix)).message_count)

    def publish(self, address, *bodies, **properties):
        """Returns whether every message was accepted."""
        publisher = self.connection.publisher(address)
        try:
            deliveries = [publisher.publish(Message(body=body.encode(), **properties)) for body in bodies]
            return all(delivery.remote_state == Delivery.ACCEPTED for delivery in deliveries)
        finally:
            publisher.close()

    def consume(self, address, **options):
        return Inbox(self, address, options)


class Inbox(rabbit.AMQPMessagingHandler):
    """Collects a consumer's messages. The scenario settles them through `delivery_context`."""

    def __init__(self, client, address, options):
        super().__init__()
        self.received = []
        self.consumer = client.connection.consumer(address, message_handler=self, **options)
        # Consumer.run() never returns, so the scenarios wait on the underlying connection.
        self.blocking = client.connection._conn

    def on_amqp_message(self, event):
        self.received.append(Received(event))

    def take(self):
        self.blocking.wait(lambda: self.received, timeout=WAIT_S, msg="waiting for a message")
        return self.received.pop(0)

    def accept(self):
        received = self.take()
        self.delivery_context.accept(received)
        return received.message

    def texts(self, count):
        return [text(self.accept()) for _ in range(count)]


class Received:
    """The parts of an event that are needed after its handler has returned."""

    def __init__(self, event):
        self.message = event.message
        self.delivery = event.delivery


def route(test, kind, keys, subscriptions):
    client = Client(test)
    exchange = client.exchange("logs", kind)
    queues = []
    for index, bindings in enumerate(subscriptions):
        queues.append(client.queue(f"q{index}", is_exclusive=True, is_auto_delete=True))
        for binding in bindings:
            client.bind(exchange, f"q{index}", binding)
    for key in keys:
        failure(lambda key=key: client.publish(AddressHelper.exchange_address(exchange, key), key))
    for index, (bindings, expected) in enumerate(subscriptions.items()):
        count = client.ready(f"q{index}")
        test.expect(" ".join(bindings), client.consume(queues[index]).texts(count), expected)


def call_and_reply(test, client, reply_address):
    server = Client(test)
    requests = server.queue("rpc")
    client.publish(requests, "ping", correlation_id="call 1", reply_to=reply_address)
    request = server.consume(requests).accept()
    reply = Message(body=f"{text(request)} pong".encode(), correlation_id=request.correlation_id)
    server.connection.publisher().publish(AddressHelper.message_to_address_helper(reply, request.reply_to))


@scenario
def hello_world(test):
    client = Client(test)
    queue = client.queue("hello", rabbit.QuorumQueueSpecification)
    test.expect("accepted", client.publish(queue, "Hello World!"), True)
    test.expect("received", client.consume(queue).texts(1), ["Hello World!"])


@scenario
def work_queues(test):
    first, second = Client(test), Client(test)
    queue = first.queue("tasks", rabbit.QuorumQueueSpecification)
    first.publish(queue, "task 0", durable=True)
    test.expect("first worker", text(first.consume(queue, credit=1).take().message), "task 0")
    worker = second.consume(queue, credit=1)
    first.connection.close()
    test.expect("after the first worker left", worker.texts(1), ["task 0"])
    tasks = [f"task {n}" for n in range(1, 30)]
    second.publish(queue, *tasks, durable=True)
    test.expect("second worker", worker.texts(len(tasks)), tasks)


@scenario
def publish_subscribe(test):
    route(test, "fanout", ["a", "b"], {("one",): ["a", "b"], ("two",): ["a", "b"]})


@scenario
def routing(test):
    route(test, *ROUTING)


@scenario
def topics(test):
    route(test, *TOPICS)


@scenario
def rpc(test):
    client = Client(test)
    replies = client.queue("replies", is_exclusive=True)
    call_and_reply(test, client, replies)
    reply = client.consume(replies).accept()
    test.expect("reply", [text(reply), reply.correlation_id], ["ping pong", "call 1"])


@scenario
def direct_reply_to(test):
    client = Client(test)
    replies = client.consume(None, consumer_options=rabbit.ConsumerOptions(ConsumerSettleStrategy.DirectReplyTo))
    call_and_reply(test, client, replies.consumer.address)
    reply = replies.take().message
    test.expect("reply", [text(reply), reply.correlation_id], ["ping pong", "call 1"])


@scenario
def publisher_outcomes(test):
    client = Client(test)
    queue = client.queue("q", max_len=1, overflow_behaviour="reject-publish")
    test.expect("accepted", client.publish(queue, "a"), True)
    test.expect("full queue", failure(lambda: client.publish(queue, "b")), "AmqpMessageRejectedException")
    exchange = AddressHelper.exchange_address(client.exchange("x", "direct"), "key")
    test.expect("unroutable", failure(lambda: client.publish(exchange, "c")), "SendException")


@scenario
def requeue_and_discard(test):
    client = Client(test)
    dead = client.queue("dead")
    queue = client.queue("q", dead_letter_exchange="", dead_letter_routing_key=test.name("dead"))
    client.publish(queue, "a")
    inbox = client.consume(queue)
    inbox.delivery_context.requeue(inbox.take())
    again = inbox.take()
    test.expect("requeued", [text(again.message), again.message.first_acquirer], ["a", False])
    inbox.delivery_context.discard(again)
    message = client.consume(dead).accept()
    test.expect("discarded", [text(message), message.annotations["x-first-death-reason"]], ["a", "rejected"])


@scenario
def pre_settled(test):
    client = Client(test)
    queue = client.queue("q")
    client.publish(queue, "a")
    inbox = client.consume(queue, consumer_options=rabbit.ConsumerOptions(ConsumerSettleStrategy.PreSettled))
    received = inbox.take()
    test.expect("received", [text(received.message), received.delivery.settled], ["a", True])
    inbox.consumer.close()
    test.expect("ready", client.ready("q"), 0)


@scenario
def stream_offsets(test):
    client = Client(test)
    stream = client.queue("s", rabbit.StreamSpecification)
    client.publish(stream, "a", "b", "c")
    starts = {"abcd": rabbit.OffsetSpecification.first, "cd": 2, "d": rabbit.OffsetSpecification.next}
    # The client names a link after its address, so each consumer needs its own connection.
    inboxes = {
        expected: Client(test).consume(stream, consumer_options=rabbit.StreamConsumerOptions(start))
        for expected, start in starts.items()
    }
    client.publish(stream, "d")
    for expected, inbox in inboxes.items():
        test.expect(f"from {starts[expected]}", [inbox.texts(len(expected)), inbox.offset], [list(expected), 3])


@scenario
def management(test):
    client = Client(test)
    name, exchange = test.name("q"), client.exchange("x", "direct")
    client.queue("q", max_len=5)
    test.expect("redeclare", failure(lambda: client.queue("q", max_len=5)), None)
    test.expect("conflict", failure(lambda: client.queue("q", max_len=6)), "ValidationCodeException")
    binding = client.bind(exchange, "q", "a key")
    address = AddressHelper.exchange_address(exchange, "a key")
    client.publish(address, "a", "b")
    info = client.management.queue_info(name)
    test.expect(
        "get", [info.name, info.queue_type.value, info.message_count, info.consumer_count], ["q", "classic", 2, 0]
    )
    test.expect("arguments", info.arguments, {"x-max-length": 5, "x-queue-type": "classic"})
    test.expect("purge", client.management.purge_queue(name), 2)
    client.management.unbind(binding)
    test.expect("unbound", failure(lambda: client.publish(address, "c")), "SendException")
    client.management.delete_queue(name)
    test.expect("deleted queue", failure(lambda: client.ready("q")), "ValidationCodeException")
    client.management.delete_exchange(exchange)
    test.expect("deleted exchange", failure(lambda: client.publish(address, "d")), "amqp:not-found")


@scenario
def refused_consumer(test):
    client = Client(test)
    missing = AddressHelper.queue_address(test.name("missing"))
    test.expect("condition", failure(lambda: client.consume(missing).take()), "amqp:not-found")


@scenario
def wrong_password(test):
    test.expect("refusal", failure(lambda: Client(test, f"amqp://guest:wrong@{ADDRESS}/")), "ConnectionException")


@scenario
def missing_vhost(test):
    # The client recovers connections by default.
    connection = rabbit.Environment(uri=f"{URL}/missing").connection()
    test.expect("refusal", failure(connection.dial), "ConnectionException")


if __name__ == "__main__":
    main()
