import static java.nio.charset.StandardCharsets.UTF_8;

import com.rabbitmq.client.amqp.Management.ExchangeType;
import jakarta.jms.BytesMessage;
import jakarta.jms.Connection;
import jakarta.jms.DeliveryMode;
import jakarta.jms.JMSException;
import jakarta.jms.MapMessage;
import jakarta.jms.Message;
import jakarta.jms.MessageConsumer;
import jakarta.jms.MessageProducer;
import jakarta.jms.Queue;
import jakarta.jms.Session;
import jakarta.jms.TemporaryQueue;
import jakarta.jms.TextMessage;
import java.net.URLEncoder;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.concurrent.TimeoutException;
import org.apache.qpid.jms.JmsConnectionFactory;
import org.apache.qpid.jms.JmsQueue;

/** Scenarios for Qpid JMS. JMS cannot declare exchanges or bindings, so RabbitMQ's client does that. */
public final class JmsScenarios {
    /** Without prefetching, each receive grants one credit, and drains the link if no message arrives. */
    private static final String NO_PREFETCH = "&jms.prefetchPolicy.all=0";

    private static final Map<String, Object> TYPED_VALUES = new TreeMap<>(Map.of(
            "boolean", true, "byte", (byte) -1, "short", (short) -300, "int", 70_000, "long", 1L << 40,
            "float", 1.5f, "double", -2.25, "string", "gr\u00fc\u00dfe"));

    public static void main(String[] arguments) throws Exception {
        Scenarios scenarios = new Scenarios();
        scenarios.add("hello world", JmsScenarios::helloWorld);
        scenarios.add("work queues", JmsScenarios::workQueues);
        scenarios.add("publish/subscribe", JmsScenarios::publishSubscribe);
        scenarios.add("routing", JmsScenarios::routing);
        scenarios.add("topics", JmsScenarios::topics);
        scenarios.add("RPC", JmsScenarios::rpc);
        scenarios.add("plain queue names", JmsScenarios::plainQueueNames);
        scenarios.add("TextMessage and its headers", JmsScenarios::textMessage);
        scenarios.add("BytesMessage", JmsScenarios::bytesMessage);
        scenarios.add("MapMessage", JmsScenarios::mapMessage);
        scenarios.add("typed properties", JmsScenarios::typedProperties);
        scenarios.add("receiveNoWait", fixture -> receiveNoWait(fixture, ""));
        scenarios.add("receiveNoWait without prefetching", fixture -> receiveNoWait(fixture, NO_PREFETCH));
        scenarios.add("CLIENT_ACKNOWLEDGE and recover", JmsScenarios::recover);
        scenarios.add("closing requeues unacknowledged messages", JmsScenarios::closeRequeues);
        scenarios.add("temporary queue", JmsScenarios::temporaryQueue);
        scenarios.add("transacted session is refused", JmsScenarios::transactedSession);
        scenarios.runAndExit(arguments);
    }

    static void helloWorld(Fixture fixture) throws Exception {
        Queue queue = queue(fixture.queue("hello"));
        Session session = session(fixture);
        send(session, queue, "Hello World!");
        fixture.expect("received", texts(session.createConsumer(queue), 1), "[Hello World!]");
    }

    static void workQueues(Fixture fixture) throws Exception {
        String name = fixture.queue("tasks");
        Session first = connect(fixture, NO_PREFETCH).createSession(Session.CLIENT_ACKNOWLEDGE);
        Session second = connect(fixture, NO_PREFETCH).createSession(Session.AUTO_ACKNOWLEDGE);
        send(first, queue(name), "1", "2", "3", "4");
        Message slowTask = receive(first.createConsumer(queue(name)));
        fixture.expect("busy worker", slowTask.getBody(String.class), "1");
        fixture.expect("free worker", texts(second.createConsumer(queue(name)), 3), "[2, 3, 4]");
        slowTask.acknowledge();
        first.close();
        second.close();
        fixture.expectReady(name, 0);
    }

    static void publishSubscribe(Fixture fixture) throws Exception {
        String exchange = fixture.exchange("logs", ExchangeType.FANOUT);
        Session session = session(fixture);
        MessageConsumer first = subscribe(fixture, session, "first", exchange, "");
        MessageConsumer second = subscribe(fixture, session, "second", exchange, "");
        send(session, new JmsQueue("/exchanges/" + exchange), "a", "b");
        fixture.expect("first", texts(first, 2), "[a, b]");
        fixture.expect("second", texts(second, 2), "[a, b]");
    }

    static void routing(Fixture fixture) throws Exception {
        String exchange = fixture.exchange("logs", ExchangeType.DIRECT);
        Session session = session(fixture);
        MessageConsumer errors = subscribe(fixture, session, "errors", exchange, "error");
        MessageConsumer all = subscribe(fixture, session, "all", exchange, "info", "warning", "error");
        sendKeys(session, exchange, "info", "warning", "error");
        fixture.expect("errors", texts(errors, 1), "[error]");
        fixture.expect("all", texts(all, 3), "[info, warning, error]");
    }

    static void topics(Fixture fixture) throws Exception {
        String exchange = fixture.exchange("logs", ExchangeType.TOPIC);
        Session session = session(fixture);
        MessageConsumer kernel = subscribe(fixture, session, "kernel", exchange, "kern.#");
        MessageConsumer critical = subscribe(fixture, session, "critical", exchange, "*.critical");
        sendKeys(session, exchange, "kern.disk.critical", "auth.critical", "kern.critical");
        fixture.expect("kernel", texts(kernel, 2), "[kern.disk.critical, kern.critical]");
        fixture.expect("critical", texts(critical, 2), "[auth.critical, kern.critical]");
    }

    static void rpc(Fixture fixture) throws Exception {
        Queue requests = queue(fixture.queue("rpc"));
        Session client = session(fixture);
        TemporaryQueue replies = client.createTemporaryQueue();
        MessageConsumer replyConsumer = client.createConsumer(replies);
        TextMessage request = client.createTextMessage("ping");
        request.setJMSReplyTo(replies);
        client.createProducer(requests).send(request);

        Session server = session(fixture);
        Message received = receive(server.createConsumer(requests));
        TextMessage response = server.createTextMessage("re: " + received.getBody(String.class));
        response.setJMSCorrelationID(received.getJMSMessageID());
        server.createProducer(null).send(received.getJMSReplyTo(), response);

        Message reply = receive(replyConsumer);
        fixture.expect("reply", reply.getBody(String.class), "re: ping");
        fixture.expect("correlated", request.getJMSMessageID().equals(reply.getJMSCorrelationID()), true);
    }

    /** Only framegate makes these queues durable, which a wire test checks. */
    static void plainQueueNames(Fixture fixture) throws Exception {
        Session session = session(fixture);
        Queue producerFirst = session.createQueue(fixture.name("orders"));
        send(session, producerFirst, "a");
        fixture.expect("declared by the producer", texts(session.createConsumer(producerFirst), 1), "[a]");

        Queue consumerFirst = session.createQueue(fixture.name("invoices"));
        MessageConsumer consumer = session.createConsumer(consumerFirst);
        send(session, consumerFirst, "b");
        fixture.expect("declared by the consumer", texts(consumer, 1), "[b]");
    }

    static void textMessage(Fixture fixture) throws Exception {
        Queue queue = queue(fixture.queue("text"));
        Session session = session(fixture);
        TextMessage sent = session.createTextMessage("gr\u00fc\u00dfe \ud83d\udc07");
        sent.setJMSCorrelationID("order-7");
        sent.setJMSType("greeting");
        sent.setStringProperty("JMSXGroupID", "group");
        session.createProducer(queue).send(sent, DeliveryMode.PERSISTENT, 7, 600_000);
        Message received = receive(session.createConsumer(queue));
        fixture.expect("TextMessage", received instanceof TextMessage, true);
        fixture.expect("same text", sent.getText().equals(received.getBody(String.class)), true);
        fixture.expect("same id", sent.getJMSMessageID().equals(received.getJMSMessageID()), true);
        fixture.expect("same timestamp", sent.getJMSTimestamp() == received.getJMSTimestamp(), true);
        fixture.expect("same expiration", sent.getJMSExpiration() == received.getJMSExpiration(), true);
        fixture.expect("same destination", queue.equals(received.getJMSDestination()), true);
        fixture.expect("correlation id", received.getJMSCorrelationID(), "order-7");
        fixture.expect("type", received.getJMSType(), "greeting");
        fixture.expect("group", received.getStringProperty("JMSXGroupID"), "group");
        fixture.expect("priority", received.getJMSPriority(), 7);
        fixture.expect("delivery mode", received.getJMSDeliveryMode(), DeliveryMode.PERSISTENT);
        fixture.expect("redelivered", received.getJMSRedelivered(), false);
    }

    static void bytesMessage(Fixture fixture) throws Exception {
        Session session = session(fixture);
        BytesMessage sent = session.createBytesMessage();
        sent.writeBytes(new byte[] {0, 1, -1, 127});
        Message received = roundTrip(fixture, session, sent);
        fixture.expect("BytesMessage", received instanceof BytesMessage, true);
        fixture.expect("body", Arrays.toString(received.getBody(byte[].class)), "[0, 1, -1, 127]");
    }

    static void mapMessage(Fixture fixture) throws Exception {
        Session session = session(fixture);
        MapMessage sent = session.createMapMessage();
        for (var entry : TYPED_VALUES.entrySet()) {
            sent.setObject(entry.getKey(), entry.getValue());
        }
        sent.setBytes("bytes", new byte[] {1, 2});
        MapMessage received = (MapMessage) roundTrip(fixture, session, sent);
        for (var entry : TYPED_VALUES.entrySet()) {
            fixture.expect(entry.getKey(), typed(received.getObject(entry.getKey())), typed(entry.getValue()));
        }
        fixture.expect("bytes", Arrays.toString(received.getBytes("bytes")), "[1, 2]");
    }

    static void typedProperties(Fixture fixture) throws Exception {
        Session session = session(fixture);
        Message sent = session.createTextMessage("typed");
        for (var entry : TYPED_VALUES.entrySet()) {
            sent.setObjectProperty(entry.getKey(), entry.getValue());
        }
        Message received = roundTrip(fixture, session, sent);
        for (var entry : TYPED_VALUES.entrySet()) {
            fixture.expect(entry.getKey(), typed(received.getObjectProperty(entry.getKey())), typed(entry.getValue()));
        }
    }

    static void receiveNoWait(Fixture fixture, String options) throws Exception {
        Queue queue = queue(fixture.queue("polled"));
        Session session = connect(fixture, options).createSession(Session.AUTO_ACKNOWLEDGE);
        MessageConsumer consumer = session.createConsumer(queue);
        fixture.expect("empty", textOrNull(consumer.receiveNoWait()), null);
        send(session, queue, "a", "b");
        fixture.expect("first", textOrNull(consumer.receiveNoWait()), "a");
        fixture.expect("second", textOrNull(consumer.receiveNoWait()), "b");
        fixture.expect("drained", textOrNull(consumer.receiveNoWait()), null);
        fixture.expect("after a timeout", textOrNull(consumer.receive(50)), null);
        send(session, queue, "c");
        fixture.expect("later", texts(consumer, 1), "[c]");
    }

    static void recover(Fixture fixture) throws Exception {
        String name = fixture.queue("recovered");
        Session session = connect(fixture, "").createSession(Session.CLIENT_ACKNOWLEDGE);
        send(session, queue(name), "a", "b");
        MessageConsumer consumer = session.createConsumer(queue(name));
        fixture.expect("before", texts(consumer, 2), "[a, b]");
        session.recover();
        for (String text : List.of("a", "b")) {
            Message again = receive(consumer);
            fixture.expect("again", again.getBody(String.class), text);
            fixture.expect("redelivered", again.getJMSRedelivered(), true);
            again.acknowledge();
        }
        session.close();
        fixture.expectSoon("consumers", () -> fixture.management().queueInfo(name).consumerCount(), 0);
        fixture.expectReady(name, 0);
    }

    static void closeRequeues(Fixture fixture) throws Exception {
        String name = fixture.queue("requeued");
        Connection connection = connect(fixture, "");
        Session session = connection.createSession(Session.CLIENT_ACKNOWLEDGE);
        send(session, queue(name), "a", "b", "c");
        MessageConsumer consumer = session.createConsumer(queue(name));
        receive(consumer).acknowledge();
        fixture.expect("unacknowledged", texts(consumer, 1), "[b]");
        connection.close();
        fixture.expectReady(name, 2);
        fixture.expect("requeued", texts(session(fixture).createConsumer(queue(name)), 2), "[b, c]");
    }

    static void temporaryQueue(Fixture fixture) throws Exception {
        Session session = session(fixture);
        TemporaryQueue queue = session.createTemporaryQueue();
        fixture.expect("address in /queues/", queue.getQueueName().startsWith("/queues/"), true);
        Session other = session(fixture);
        send(other, queue, "a");
        try (MessageConsumer consumer = session.createConsumer(queue)) {
            fixture.expect("received", texts(consumer, 1), "[a]");
        }
        send(other, queue, "b");
        try (MessageConsumer consumer = session.createConsumer(queue)) {
            fixture.expect("by a second consumer", texts(consumer, 1), "[b]");
        }
        Queue address = new JmsQueue(queue.getQueueName());
        queue.delete();
        fixture.expectSoon("after deletion", () -> Fixture.failureOf(() -> other.createProducer(address).close()),
                "InvalidDestinationException");
    }

    static void transactedSession(Fixture fixture) throws Exception {
        Connection connection = connect(fixture, "");
        String condition = "none";
        try {
            connection.createSession(Session.SESSION_TRANSACTED);
        } catch (JMSException error) {
            // The client exposes the error condition only in the exception's text.
            condition = error.getMessage().replaceAll("(?s).*\\[condition = (\\S+)\\].*", "$1");
        }
        fixture.expect("condition", condition, "amqp:not-implemented");
    }

    private static Connection connect(Fixture fixture, String options) throws JMSException {
        String url = "amqp://" + fixture.address + "?amqp.drainTimeout=" + Fixture.WAIT_MS;
        for (String timeout : List.of("connect", "close", "request", "send")) {
            url += "&jms." + timeout + "Timeout=" + Fixture.WAIT_MS;
        }
        Connection connection = new JmsConnectionFactory(url + options).createConnection("guest", "guest");
        fixture.closeLater(connection).start();
        return connection;
    }

    private static Session session(Fixture fixture) throws JMSException {
        return connect(fixture, "").createSession(Session.AUTO_ACKNOWLEDGE);
    }

    private static Queue queue(String name) {
        return new JmsQueue("/queues/" + name);
    }

    private static MessageConsumer subscribe(
            Fixture fixture, Session session, String suffix, String exchange, String... keys) throws JMSException {
        return session.createConsumer(queue(fixture.bind(fixture.queue(suffix), exchange, keys)));
    }

    private static void send(Session session, Queue destination, String... texts) throws JMSException {
        try (MessageProducer producer = session.createProducer(destination)) {
            for (String text : texts) {
                producer.send(session.createTextMessage(text));
            }
        }
    }

    /** Sends one message with each routing key. The key is also the message's text. */
    private static void sendKeys(Session session, String exchange, String... keys) throws JMSException {
        for (String key : keys) {
            send(session, new JmsQueue("/exchanges/" + exchange + "/" + URLEncoder.encode(key, UTF_8)), key);
        }
    }

    private static Message roundTrip(Fixture fixture, Session session, Message message) throws Exception {
        Queue queue = queue(fixture.queue("messages"));
        session.createProducer(queue).send(message);
        return receive(session.createConsumer(queue));
    }

    private static Message receive(MessageConsumer consumer) throws Exception {
        Message message = consumer.receive(Fixture.WAIT_MS);
        if (message == null) {
            throw new TimeoutException("nothing arrived");
        }
        return message;
    }

    private static List<String> texts(MessageConsumer consumer, int count) throws Exception {
        List<String> texts = new ArrayList<>();
        while (texts.size() < count) {
            texts.add(receive(consumer).getBody(String.class));
        }
        return texts;
    }

    private static String textOrNull(Message message) throws JMSException {
        return message == null ? null : message.getBody(String.class);
    }

    private static String typed(Object value) {
        return value == null ? "null" : value.getClass().getSimpleName() + " " + value;
    }
}
