import static java.nio.charset.StandardCharsets.UTF_8;

import com.rabbitmq.client.amqp.Connection;
import com.rabbitmq.client.amqp.ConsumerBuilder;
import com.rabbitmq.client.amqp.ConsumerBuilder.StreamOffsetSpecification;
import com.rabbitmq.client.amqp.Management;
import com.rabbitmq.client.amqp.Management.ExchangeType;
import com.rabbitmq.client.amqp.Management.OverflowStrategy;
import com.rabbitmq.client.amqp.Management.QueueInfo;
import com.rabbitmq.client.amqp.Management.QueueType;
import com.rabbitmq.client.amqp.Message;
import com.rabbitmq.client.amqp.Publisher;
import com.rabbitmq.client.amqp.Requester;
import com.rabbitmq.client.amqp.Resource;
import java.net.URLDecoder;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.Random;
import java.util.TreeMap;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;

/** Scenarios for RabbitMQ's AMQP 1.0 Java client. */
public final class RabbitScenarios {
    private static final String NOT_FOUND = "AmqpEntityDoesNotExistException";

    public static void main(String[] arguments) throws Exception {
        Scenarios scenarios = new Scenarios();
        scenarios.add("hello world", RabbitScenarios::helloWorld);
        scenarios.add("work queues", RabbitScenarios::workQueues);
        scenarios.add("publish/subscribe", RabbitScenarios::publishSubscribe);
        scenarios.add("routing", RabbitScenarios::routing);
        scenarios.add("topics", RabbitScenarios::topics);
        scenarios.add("RPC", RabbitScenarios::rpc);
        scenarios.add("requester and responder with direct reply-to", RabbitScenarios::directReplyTo);
        scenarios.add("declare a classic queue", fixture -> declare(fixture, QueueType.CLASSIC));
        scenarios.add("declare a quorum queue", fixture -> declare(fixture, QueueType.QUORUM));
        scenarios.add("declare a stream", fixture -> declare(fixture, QueueType.STREAM));
        scenarios.add("queueInfo", RabbitScenarios::queueInfo);
        scenarios.add("conflicting declarations", RabbitScenarios::conflicts);
        scenarios.add("bind and unbind", RabbitScenarios::unbind);
        scenarios.add("bind and unbind with arguments", RabbitScenarios::unbindWithArguments);
        scenarios.add("exchange-to-exchange binding", RabbitScenarios::exchangeToExchange);
        scenarios.add("names that need percent-encoding", RabbitScenarios::encodedNames);
        scenarios.add("purge and delete", RabbitScenarios::purgeAndDelete);
        scenarios.add("publish outcomes", RabbitScenarios::publishOutcomes);
        scenarios.add("publisher without a target", RabbitScenarios::anonymousPublisher);
        scenarios.add("2,000 messages in order", RabbitScenarios::manyMessages);
        scenarios.add("discard with dead-lettering", RabbitScenarios::discard);
        scenarios.add("requeue", RabbitScenarios::requeue);
        scenarios.add("pause and unpause", RabbitScenarios::pause);
        scenarios.add("pre-settled consumer", RabbitScenarios::preSettled);
        scenarios.add("stream from first", RabbitScenarios::streamFromFirst);
        scenarios.add("stream from next", RabbitScenarios::streamFromNext);
        scenarios.add("stream from an offset", RabbitScenarios::streamFromOffset);
        scenarios.add("deleted queue closes its consumer", RabbitScenarios::deletionClosesConsumer);
        scenarios.add("deleted queue closes its publisher", RabbitScenarios::deletionClosesPublisher);
        scenarios.add("missing queue or exchange", RabbitScenarios::missingEntities);
        scenarios.add("wrong password", RabbitScenarios::wrongPassword);
        scenarios.add("1 MiB message", RabbitScenarios::largeMessage);
        scenarios.runAndExit(arguments);
    }

    static void helloWorld(Fixture fixture) throws Exception {
        String queue = fixture.management().queue(fixture.name("hello")).quorum().queue().declare().name();
        fixture.expect("outcomes", send(toQueue(fixture, queue), "Hello World!"), "[ACCEPTED]");
        fixture.expect("received", new Inbox(fixture, queue).accept(1), "[Hello World!]");
    }

    static void workQueues(Fixture fixture) throws Exception {
        String queue = fixture.management().queue(fixture.name("tasks")).quorum().queue().declare().name();
        send(toQueue(fixture, queue), "1", "2", "3", "4");
        Inbox busy = new Inbox(fixture, queue, builder -> builder.initialCredits(1));
        fixture.expect("busy worker", busy.take().text(), "1");
        Inbox free = new Inbox(fixture, queue, builder -> builder.initialCredits(1));
        fixture.expect("free worker", free.accept(3), "[2, 3, 4]");
        busy.consumer.close();
        fixture.expect("after the busy worker left", free.accept(1), "[1]");
    }

    static void publishSubscribe(Fixture fixture) throws Exception {
        String exchange = fixture.exchange("logs", ExchangeType.FANOUT);
        Inbox first = subscribe(fixture, exchange, "");
        Inbox second = subscribe(fixture, exchange, "");
        send(fixture.connection().publisherBuilder().exchange(exchange).build(), "a", "b");
        fixture.expect("first", first.accept(2), "[a, b]");
        fixture.expect("second", second.accept(2), "[a, b]");
    }

    static void routing(Fixture fixture) throws Exception {
        String exchange = fixture.exchange("logs", ExchangeType.DIRECT);
        Inbox errors = subscribe(fixture, exchange, "error");
        Inbox all = subscribe(fixture, exchange, "info", "warning", "error");
        sendKeys(fixture, exchange, "info", "warning", "error");
        fixture.expect("all", all.accept(3), "[info, warning, error]");
        Message error = errors.take().message();
        fixture.expect("x-routing-key", error.annotation("x-routing-key"), "error");
        fixture.expect("same x-exchange", exchange.equals(error.annotation("x-exchange")), true);
    }

    static void topics(Fixture fixture) throws Exception {
        String exchange = fixture.exchange("logs", ExchangeType.TOPIC);
        Inbox kernel = subscribe(fixture, exchange, "kern.#");
        Inbox critical = subscribe(fixture, exchange, "*.critical");
        fixture.expect("outcomes",
                sendKeys(fixture, exchange, "kern.disk.critical", "auth.info", "auth.critical", "kern.critical"),
                "[ACCEPTED, RELEASED, ACCEPTED, ACCEPTED]");
        fixture.expect("kernel", kernel.accept(2), "[kern.disk.critical, kern.critical]");
        fixture.expect("critical", critical.accept(2), "[auth.critical, kern.critical]");
    }

    static void rpc(Fixture fixture) throws Exception {
        String requests = fixture.queue("rpc");
        fixture.connect("guest").responderBuilder().requestQueue(requests)
                .handler((context, request) -> context.message(bytes("re: " + text(request))))
                .build();
        Requester requester = fixture.connection().requesterBuilder()
                .requestAddress().queue(requests).requester()
                .replyToQueue(temporaryQueue(fixture))
                .build();
        fixture.expect("first", call(requester, "a"), "re: a");
        fixture.expect("second", call(requester, "b"), "re: b");
    }

    static void directReplyTo(Fixture fixture) throws Exception {
        String requests = fixture.queue("rpc");
        BlockingQueue<String> addresses = new LinkedBlockingQueue<>();
        fixture.connect("guest").responderBuilder().requestQueue(requests)
                .handler((context, request) -> {
                    addresses.add(request.replyTo());
                    return context.message(bytes(text(request) + " alive: " + context.isRequesterAlive(request)));
                })
                .build();
        Requester requester =
                fixture.connection().requesterBuilder().requestAddress().queue(requests).requester().build();
        fixture.expect("first", call(requester, "a"), "a alive: true");
        fixture.expect("second", call(requester, "b"), "b alive: true");
        String address = Fixture.take(addresses);
        fixture.expect("direct", address.startsWith("/queues/amq.rabbitmq.reply-to."), true);
        // isRequesterAlive() makes this request, but ignores every failure other than 404.
        String replyQueue = URLDecoder.decode(address.substring("/queues/".length()), UTF_8);
        Fixture.Action lookUp = () -> fixture.management().queueInfo(replyQueue);
        fixture.expect("open requester", Fixture.failureOf(lookUp), "none");
        requester.close();
        fixture.expectSoon("closed requester", () -> Fixture.failureOf(lookUp), NOT_FOUND);
    }

    static void declare(Fixture fixture, QueueType type) {
        String name = fixture.name("declared");
        for (String attempt : List.of("new", "existing")) {
            QueueInfo info = fixture.management().queue(name).type(type).declare();
            fixture.expect(attempt + " type", info.type(), type);
            fixture.expect("same name", name.equals(info.name()), true);
            fixture.expect("durable, exclusive, auto-delete", flags(info), "[true, false, false]");
            fixture.expect("x-queue-type", info.arguments().get("x-queue-type"), type.name().toLowerCase());
            fixture.expect("leader is the only member", info.members().equals(List.of(info.leader())), true);
        }
    }

    static void queueInfo(Fixture fixture) throws Exception {
        Management management = fixture.management();
        String queue = management.queue(fixture.name("info")).type(QueueType.CLASSIC)
                .maxLength(10).messageTtl(Duration.ofMinutes(10)).declare().name();
        send(toQueue(fixture, queue), "a", "b", "c");
        fixture.expectReady(queue, 3);
        fixture.expect("arguments", new TreeMap<>(management.queueInfo(queue).arguments()),
                "{x-max-length=10, x-message-ttl=600000, x-queue-type=classic}");
        new Inbox(fixture, queue, builder -> builder.initialCredits(1)).take();
        fixture.expectReady(queue, 2);
        fixture.expect("consumers", management.queueInfo(queue).consumerCount(), 1);
        fixture.expect("temporary queue", flags(management.queueInfo(temporaryQueue(fixture))), "[true, true, true]");
    }

    static void conflicts(Fixture fixture) {
        Management management = fixture.management();
        String queue = fixture.queue("taken");
        String exchange = fixture.exchange("taken", ExchangeType.DIRECT);
        fixture.expect("queue type", statusOf(() -> management.queue(queue).type(QueueType.QUORUM).declare()), 409);
        fixture.expect("argument", statusOf(() -> management.queue(queue).maxLength(5).declare()), 409);
        fixture.expect("exchange type",
                statusOf(() -> management.exchange(exchange).type(ExchangeType.TOPIC).declare()), 409);
        fixture.expect("still usable", management.queueInfo(queue).type(), QueueType.CLASSIC);
    }

    static void unbind(Fixture fixture) throws Exception {
        String exchange = fixture.exchange("source", ExchangeType.DIRECT);
        String queue = fixture.bind(fixture.queue("bound"), exchange, "a", "b");
        fixture.expect("bound", sendKeys(fixture, exchange, "a", "b"), "[ACCEPTED, ACCEPTED]");
        Fixture.Action unbind =
                () -> fixture.management().unbind().sourceExchange(exchange).destinationQueue(queue).key("a").unbind();
        unbind.run();
        fixture.expect("unbound", sendKeys(fixture, exchange, "a", "b"), "[RELEASED, ACCEPTED]");
        fixture.expect("unbinding again", Fixture.failureOf(unbind), "none");
    }

    static void unbindWithArguments(Fixture fixture) throws Exception {
        Management management = fixture.management();
        String exchange = fixture.exchange("source", ExchangeType.HEADERS);
        String queue = fixture.queue("bound");
        // The client finds the binding by comparing arguments, so an int must not come back as a long.
        Map<String, Object> pdf = Map.of("x-match", "all", "format", "pdf", "pages", 3);
        Map<String, Object> zip = Map.of("x-match", "all", "format", "zip", "pages", 3);
        for (Map<String, Object> arguments : List.of(pdf, zip)) {
            management.binding().sourceExchange(exchange).destinationQueue(queue).key("k").arguments(arguments).bind();
        }
        Publisher publisher = fixture.connection().publisherBuilder().exchange(exchange).build();
        fixture.expect("bound", publish(publisher, document(publisher, "pdf")), "ACCEPTED");
        management.unbind().sourceExchange(exchange).destinationQueue(queue).key("k").arguments(pdf).unbind();
        fixture.expect("unbound", publish(publisher, document(publisher, "pdf")), "RELEASED");
        fixture.expect("other binding", publish(publisher, document(publisher, "zip")), "ACCEPTED");
    }

    static void exchangeToExchange(Fixture fixture) throws Exception {
        String source = fixture.exchange("source", ExchangeType.DIRECT);
        String destination = fixture.exchange("destination", ExchangeType.FANOUT);
        Inbox inbox = subscribe(fixture, destination, "");
        fixture.management().binding().sourceExchange(source).destinationExchange(destination).key("a").bind();
        fixture.expect("bound", sendKeys(fixture, source, "a", "b"), "[ACCEPTED, RELEASED]");
        fixture.expect("received", inbox.accept(1), "[a]");
        fixture.management().unbind().sourceExchange(source).destinationExchange(destination).key("a").unbind();
        fixture.expect("unbound", sendKeys(fixture, source, "a"), "[RELEASED]");
    }

    static void encodedNames(Fixture fixture) throws Exception {
        String name = "a b/c;d=e&f+g%h\u00fc";
        String exchange = fixture.exchange(name, ExchangeType.DIRECT);
        String queue = fixture.bind(fixture.queue(name), exchange, name);
        fixture.expect("same name", queue.equals(fixture.name(name)), true);
        fixture.expect("bound", sendKeys(fixture, exchange, name), "[ACCEPTED]");
        Message received = new Inbox(fixture, queue).take().message();
        fixture.expect("same key", name.equals(received.annotation("x-routing-key")), true);
        fixture.management().unbind().sourceExchange(exchange).destinationQueue(queue).key(name).unbind();
        fixture.expect("unbound", sendKeys(fixture, exchange, name), "[RELEASED]");
    }

    static void purgeAndDelete(Fixture fixture) throws Exception {
        Management management = fixture.management();
        String exchange = fixture.exchange("source", ExchangeType.FANOUT);
        String queue = fixture.bind(fixture.queue("purged"), exchange, "");
        sendKeys(fixture, exchange, "a", "b", "c");
        fixture.expect("purged", management.queuePurge(queue).messageCount(), 3);
        fixture.expectReady(queue, 0);
        management.queueDelete(queue);
        fixture.expect("deleted queue", Fixture.failureOf(() -> management.queueInfo(queue)), NOT_FOUND);
        fixture.expect("deleting it again", Fixture.failureOf(() -> management.queueDelete(queue)), "none");
        management.exchangeDelete(exchange);
        fixture.expect("deleted exchange", Fixture.failureOf(() -> sendKeys(fixture, exchange, "a")), NOT_FOUND);
        fixture.expect("deleting it again", Fixture.failureOf(() -> management.exchangeDelete(exchange)), "none");
    }

    static void publishOutcomes(Fixture fixture) throws Exception {
        String exchange = fixture.exchange("source", ExchangeType.DIRECT);
        String queue = fixture.management().queue(fixture.name("short")).type(QueueType.CLASSIC)
                .maxLength(1).overflowStrategy(OverflowStrategy.REJECT_PUBLISH).declare().name();
        fixture.bind(queue, exchange, "bound");
        fixture.expect("stored, unroutable, full", sendKeys(fixture, exchange, "bound", "other", "bound"),
                "[ACCEPTED, RELEASED, REJECTED]");
        fixture.expectReady(queue, 1);
    }

    static void anonymousPublisher(Fixture fixture) throws Exception {
        String exchange = fixture.exchange("source", ExchangeType.DIRECT);
        String queue = fixture.bind(fixture.queue("target"), exchange, "key");
        Publisher publisher = fixture.connection().publisherBuilder().build();
        Message toQueue = publisher.message(bytes("a")).toAddress().queue(queue).message();
        Message toMissing = publisher.message(bytes("b")).toAddress().exchange(fixture.name("missing")).message();
        Message toExchange = publisher.message(bytes("c")).toAddress().exchange(exchange).key("key").message();
        fixture.expect("queue", publish(publisher, toQueue), "ACCEPTED");
        fixture.expect("missing exchange", publish(publisher, toMissing), "REJECTED");
        fixture.expect("exchange", publish(publisher, toExchange), "ACCEPTED");
        fixture.expect("received", new Inbox(fixture, queue).accept(2), "[a, c]");
    }

    /** Needs several renewals of link credit and of the session window, in both directions. */
    static void manyMessages(Fixture fixture) throws Exception {
        String queue = fixture.queue("many");
        List<String> texts = IntStream.range(0, 2000).mapToObj(String::valueOf).toList();
        List<Publisher.Status> outcomes = send(toQueue(fixture, queue), texts.toArray(String[]::new));
        fixture.expect("outcomes", outcomes.stream().distinct().toList(), "[ACCEPTED]");
        fixture.expect("in order", new Inbox(fixture, queue).accept(texts.size()).equals(texts), true);
    }

    static void discard(Fixture fixture) throws Exception {
        String exchange = fixture.exchange("dead", ExchangeType.FANOUT);
        Inbox deadLetters = subscribe(fixture, exchange, "");
        String queue = fixture.management().queue(fixture.name("work")).deadLetterExchange(exchange).declare().name();
        Publisher publisher = toQueue(fixture, queue);
        UUID id = UUID.randomUUID();
        publish(publisher, publisher.message(bytes("bad")).messageId(id).property("attempt", 3));
        new Inbox(fixture, queue).take().context().discard();
        Message letter = deadLetters.take().message();
        fixture.expect("body", text(letter), "bad");
        fixture.expect("same id", id.equals(letter.messageId()), true);
        fixture.expect("property", letter.property("attempt"), 3);
        fixture.expect("first reason", letter.annotation("x-first-death-reason"), "rejected");
        fixture.expect("same last queue", queue.equals(letter.annotation("x-last-death-queue")), true);
        fixture.expect("x-opt-deaths", letter.hasAnnotation("x-opt-deaths"), true);
        fixture.expectReady(queue, 0);
    }

    static void requeue(Fixture fixture) throws Exception {
        String queue = fixture.queue("retried");
        send(toQueue(fixture, queue), "a");
        Inbox inbox = new Inbox(fixture, queue);
        Inbox.Delivery first = inbox.take();
        fixture.expect("first acquirer", first.message().firstAcquirer(), true);
        first.context().requeue();
        Inbox.Delivery second = inbox.take();
        fixture.expect("again", second.text(), "a");
        fixture.expect("first acquirer", second.message().firstAcquirer(), false);
        fixture.expect("delivery count", second.message().deliveryCount(), 0);
    }

    static void pause(Fixture fixture) throws Exception {
        String queue = fixture.queue("paused");
        Publisher publisher = toQueue(fixture, queue);
        Inbox inbox = new Inbox(fixture, queue);
        send(publisher, "a");
        fixture.expect("before", inbox.accept(1), "[a]");
        // Without the broker's echo, pause() returns silently after ten seconds.
        long started = System.nanoTime();
        inbox.consumer.pause();
        fixture.expect("echoed", System.nanoTime() - started < TimeUnit.SECONDS.toNanos(9), true);
        send(publisher, "b", "c");
        fixture.expectReady(queue, 2);
        inbox.consumer.unpause();
        fixture.expect("after", inbox.accept(2), "[b, c]");
    }

    static void preSettled(Fixture fixture) throws Exception {
        String queue = fixture.queue("settled");
        send(toQueue(fixture, queue), "a", "b", "c", "d", "e");
        Inbox inbox = new Inbox(fixture, queue, builder -> builder.preSettled().initialCredits(2));
        List<String> texts = new ArrayList<>();
        while (texts.size() < 5) {
            texts.add(inbox.take().text());
        }
        fixture.expect("received", texts, "[a, b, c, d, e]");
        inbox.consumer.close();
        fixture.expectSoon("consumers", () -> fixture.management().queueInfo(queue).consumerCount(), 0);
        fixture.expectReady(queue, 0);
    }

    static void streamFromFirst(Fixture fixture) throws Exception {
        String stream = filledStream(fixture);
        for (String reader : List.of("first reader", "second reader")) {
            Inbox inbox = new Inbox(fixture, stream, builder -> from(builder, StreamOffsetSpecification.FIRST));
            fixture.expect(reader, inbox.accept(4), "[a, b, c, d]");
        }
    }

    static void streamFromNext(Fixture fixture) throws Exception {
        String stream = filledStream(fixture);
        Inbox inbox = new Inbox(fixture, stream, builder -> from(builder, StreamOffsetSpecification.NEXT));
        send(toQueue(fixture, stream), "e");
        Inbox.Delivery delivery = inbox.take();
        fixture.expect("received", delivery.text(), "e");
        fixture.expect("offset", delivery.message().annotation("x-stream-offset"), 4);
    }

    static void streamFromOffset(Fixture fixture) throws Exception {
        Inbox inbox = new Inbox(fixture, filledStream(fixture), builder -> builder.stream().offset(2).builder());
        Inbox.Delivery delivery = inbox.take();
        fixture.expect("received", delivery.text(), "c");
        // Applications cast the annotation to Long, so an unsigned type would break them.
        fixture.expect("offset", (Long) delivery.message().annotation("x-stream-offset"), 2);
        fixture.expect("then", inbox.accept(1), "[d]");
    }

    static void deletionClosesConsumer(Fixture fixture) throws Exception {
        String queue = fixture.queue("deleted");
        BlockingQueue<String> causes = new LinkedBlockingQueue<>();
        new Inbox(fixture, queue, builder -> builder.listeners(recordClose(causes)));
        fixture.connect("guest").management().queueDelete(queue);
        fixture.expect("closed by", Fixture.take(causes), NOT_FOUND);
    }

    static void deletionClosesPublisher(Fixture fixture) throws Exception {
        String queue = fixture.queue("deleted");
        BlockingQueue<String> causes = new LinkedBlockingQueue<>();
        Publisher publisher = fixture.connection().publisherBuilder().queue(queue).listeners(recordClose(causes)).build();
        fixture.expect("before", send(publisher, "a"), "[ACCEPTED]");
        fixture.connect("guest").management().queueDelete(queue);
        fixture.expect("closed by", Fixture.take(causes), NOT_FOUND);
        fixture.expect("after", Fixture.failureOf(() -> send(publisher, "b")), NOT_FOUND);
    }

    static void missingEntities(Fixture fixture) throws Exception {
        Connection connection = fixture.connection();
        String missing = fixture.name("missing");
        String exchange = fixture.exchange("source", ExchangeType.DIRECT);
        String queue = fixture.queue("present");
        fixture.expect("consumer", Fixture.failureOf(() -> new Inbox(fixture, missing)), NOT_FOUND);
        fixture.expect("publisher to a queue", Fixture.failureOf(() -> toQueue(fixture, missing)), NOT_FOUND);
        fixture.expect("publisher to an exchange",
                Fixture.failureOf(() -> connection.publisherBuilder().exchange(missing).build()), NOT_FOUND);
        fixture.expect("queueInfo", Fixture.failureOf(() -> connection.management().queueInfo(missing)), NOT_FOUND);
        fixture.expect("purge", Fixture.failureOf(() -> connection.management().queuePurge(missing)), NOT_FOUND);
        fixture.expect("binding a queue", Fixture.failureOf(() -> fixture.bind(missing, exchange, "k")), NOT_FOUND);
        fixture.expect("binding to an exchange", statusOf(() -> fixture.bind(queue, missing, "k")), 400);
        fixture.expect("still usable", send(toQueue(fixture, queue), "a"), "[ACCEPTED]");
    }

    static void wrongPassword(Fixture fixture) {
        fixture.expect("failure", Fixture.failureOf(() -> fixture.connect("wrong")), "AmqpSecurityException");
    }

    static void largeMessage(Fixture fixture) throws Exception {
        String queue = fixture.queue("large");
        byte[] body = new byte[1 << 20];
        new Random(1).nextBytes(body);
        Publisher publisher = toQueue(fixture, queue);
        fixture.expect("outcome", publish(publisher, publisher.message(body)), "ACCEPTED");
        fixture.expect("intact", Arrays.equals(new Inbox(fixture, queue).take().message().body(), body), true);
    }

    private static Publisher toQueue(Fixture fixture, String queue) {
        return fixture.connection().publisherBuilder().queue(queue).build();
    }

    private static String temporaryQueue(Fixture fixture) {
        return fixture.management().queue().exclusive(true).autoDelete(true).declare().name();
    }

    private static Inbox subscribe(Fixture fixture, String exchange, String... keys) {
        return new Inbox(fixture, fixture.bind(temporaryQueue(fixture), exchange, keys));
    }

    private static String filledStream(Fixture fixture) throws Exception {
        String stream = fixture.management().queue(fixture.name("stream")).stream().queue().declare().name();
        send(toQueue(fixture, stream), "a", "b", "c", "d");
        return stream;
    }

    private static ConsumerBuilder from(ConsumerBuilder builder, StreamOffsetSpecification start) {
        return builder.stream().offset(start).builder();
    }

    private static Publisher.Status publish(Publisher publisher, Message message) throws Exception {
        BlockingQueue<Publisher.Status> outcome = new LinkedBlockingQueue<>();
        publisher.publish(message, context -> outcome.add(context.status()));
        return Fixture.take(outcome);
    }

    /** Sends all the texts, and then waits for their outcomes. */
    private static List<Publisher.Status> send(Publisher publisher, String... texts) throws Exception {
        BlockingQueue<Publisher.Status> arriving = new LinkedBlockingQueue<>();
        for (String text : texts) {
            publisher.publish(publisher.message(bytes(text)), context -> arriving.add(context.status()));
        }
        List<Publisher.Status> outcomes = new ArrayList<>();
        while (outcomes.size() < texts.length) {
            outcomes.add(Fixture.take(arriving));
        }
        return outcomes;
    }

    /** Sends one message with each routing key, one at a time. The key is also the message's body. */
    private static List<Publisher.Status> sendKeys(Fixture fixture, String exchange, String... keys) throws Exception {
        List<Publisher.Status> outcomes = new ArrayList<>();
        for (String key : keys) {
            try (Publisher publisher = fixture.connection().publisherBuilder().exchange(exchange).key(key).build()) {
                outcomes.addAll(send(publisher, key));
            }
        }
        return outcomes;
    }

    private static Message document(Publisher publisher, String format) {
        return publisher.message(bytes("document")).property("format", format).property("pages", 3);
    }

    private static String call(Requester requester, String text) throws Exception {
        return text(requester.publish(requester.message(bytes(text))).get(Fixture.WAIT_MS, TimeUnit.MILLISECONDS));
    }

    /** Returns the status of a failed management request, which the client exposes only in the exception's text. */
    private static String statusOf(Runnable request) {
        try {
            request.run();
            return "success";
        } catch (RuntimeException error) {
            return String.valueOf(error.getMessage()).replaceAll("(?s)^Unexpected response code: (\\d+).*", "$1");
        }
    }

    private static Resource.StateListener recordClose(BlockingQueue<String> causes) {
        return context -> {
            if (context.currentState() == Resource.State.CLOSED) {
                Throwable cause = context.failureCause();
                causes.add(cause == null ? "no failure" : cause.getClass().getSimpleName());
            }
        };
    }

    private static List<Boolean> flags(QueueInfo info) {
        return List.of(info.durable(), info.exclusive(), info.autoDelete());
    }

    private static byte[] bytes(String text) {
        return text.getBytes(UTF_8);
    }

    private static String text(Message message) {
        return new String(message.body(), UTF_8);
    }
}
