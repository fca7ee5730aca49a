import com.sun.net.httpserver.HttpServer;
import io.cloudevents.CloudEvent;
import io.cloudevents.core.builder.CloudEventBuilder;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.net.URLDecoder;
import java.nio.charset.StandardCharsets;
import java.util.*;
import java.util.concurrent.*;
import org.apache.eventmesh.client.http.conf.EventMeshHttpClientConfig;
import org.apache.eventmesh.client.http.consumer.EventMeshHttpConsumer;
import org.apache.eventmesh.client.http.producer.EventMeshHttpProducer;
import org.apache.eventmesh.client.tcp.EventMeshTCPClient;
import org.apache.eventmesh.client.tcp.EventMeshTCPClientFactory;
import org.apache.eventmesh.client.tcp.common.MessageUtils;
import org.apache.eventmesh.client.tcp.conf.EventMeshTCPClientConfig;
import org.apache.eventmesh.common.exception.EventMeshException;
import org.apache.eventmesh.common.protocol.SubscriptionItem;
import org.apache.eventmesh.common.protocol.SubscriptionMode;
import org.apache.eventmesh.common.protocol.SubscriptionType;
import org.apache.eventmesh.common.protocol.tcp.EventMeshMessage;
import org.apache.eventmesh.common.protocol.tcp.Package;
import org.apache.eventmesh.common.protocol.tcp.UserAgent;

/** What applications of EventMesh's Java client do, over TCP and HTTP; prints the totals that the caller reads. */
public final class Scenarios {
    interface Run {
        void now() throws Exception;
    }

    static final String TCP = System.getenv("FRAMEGATE_EVENTMESH");
    static final String HTTP = System.getenv("FRAMEGATE_EVENTMESH_HTTP");
    static int passed, failed, processes;

    static void check(String name, Run run) {
        ExecutorService one = Executors.newSingleThreadExecutor();
        try {
            one.submit(() -> {
                run.now();
                return null;
            }).get(60, TimeUnit.SECONDS);
            passed++;
        } catch (Exception error) {
            failed++;
            System.out.println("FAILED " + name);
            error.printStackTrace(System.out);
        } finally {
            one.shutdownNow();
        }
    }

    static void equal(Object got, Object wanted) {
        if (!Objects.equals(got, wanted)) throw new AssertionError("got " + got + ", expected " + wanted);
    }

    static String name(String what) {
        return what + "-" + UUID.randomUUID().toString().substring(0, 8);
    }

    static <T> T take(BlockingQueue<T> queue) throws Exception {
        T item = queue.poll(30, TimeUnit.SECONDS);
        if (item == null) throw new AssertionError("nothing came");
        return item;
    }

    static <M> EventMeshTCPClient<M> client(String group, boolean subscribes, Class<M> messages) throws Exception {
        UserAgent agent = UserAgent.builder().env("test").host("127.0.0.1").port(8362).subsystem("5023").path("/data/app").pid(++processes)
            .version("2.1").idc("FT").group(group).username("u").password("p").build();
        agent = subscribes ? MessageUtils.generateSubClient(agent) : MessageUtils.generatePubClient(agent);
        String host = TCP.substring(0, TCP.lastIndexOf(':'));
        int port = Integer.parseInt(TCP.substring(TCP.lastIndexOf(':') + 1));
        EventMeshTCPClientConfig config = EventMeshTCPClientConfig.builder().host(host).port(port).userAgent(agent).build();
        EventMeshTCPClient<M> client = EventMeshTCPClientFactory.createEventMeshTCPClient(config, messages);
        client.init();
        return client;
    }

    static <M> BlockingQueue<M> listen(EventMeshTCPClient<M> client, String topic, SubscriptionMode mode) throws Exception {
        BlockingQueue<M> got = new LinkedBlockingQueue<>();
        client.registerSubBusiHandler(message -> {
            got.add(message);
            return Optional.empty();
        });
        client.subscribe(topic, mode, SubscriptionType.ASYNC);
        client.listen();
        return got;
    }

    static EventMeshMessage message(String topic, String body) {
        return new EventMeshMessage(topic, new HashMap<>(Map.of("ttl", "30000")), new HashMap<>(), body);
    }

    static CloudEvent event(String topic, String id) {
        return CloudEventBuilder.v1().withId(id).withSource(URI.create("/java")).withType("cloudevents").withSubject(topic)
            .withDataContentType("application/cloudevents+json").withData(("{\"n\":\"" + id + "\"}").getBytes(StandardCharsets.UTF_8))
            .withExtension("ttl", "30000").build();
    }

    static EventMeshHttpClientConfig http() {
        return EventMeshHttpClientConfig.builder().liteEventMeshAddr(HTTP).producerGroup("P").consumerGroup("C").env("test").idc("FT")
            .ip("127.0.0.1").sys("1234").pid("1").userName("u").password("p").build();
    }

    public static void main(String[] arguments) throws Exception {
        check("clustering: one member gets each MeshMessage", () -> {
            String topic = name("clustering"), group = name("g");
            EventMeshTCPClient<EventMeshMessage> one = client(group, true, EventMeshMessage.class);
            EventMeshTCPClient<EventMeshMessage> two = client(group, true, EventMeshMessage.class);
            BlockingQueue<EventMeshMessage> first = listen(one, topic, SubscriptionMode.CLUSTERING);
            BlockingQueue<EventMeshMessage> second = listen(two, topic, SubscriptionMode.CLUSTERING);
            EventMeshTCPClient<EventMeshMessage> publisher = client(group, false, EventMeshMessage.class);
            Set<String> wanted = new TreeSet<>(), got = new TreeSet<>();
            for (int n = 0; n < 20; n++) {
                Package ack = publisher.publish(message(topic, "m" + n), 20000);
                equal(ack.getHeader().getCode(), 0);
                wanted.add("m" + n);
            }
            for (int waited = 0; got.size() < 20 && waited < 300; waited++) {
                for (BlockingQueue<EventMeshMessage> queue : List.of(first, second)) {
                    EventMeshMessage message = queue.poll(50, TimeUnit.MILLISECONDS);
                    if (message != null && !got.add(message.getBody())) throw new AssertionError("twice: " + message);
                }
            }
            equal(got, wanted);
            publisher.close();
            one.close();
            two.close();
        });
        check("broadcasting: every member gets each message", () -> {
            String topic = name("broadcasting");
            EventMeshTCPClient<EventMeshMessage> one = client("g", true, EventMeshMessage.class);
            EventMeshTCPClient<EventMeshMessage> two = client("g", true, EventMeshMessage.class);
            BlockingQueue<EventMeshMessage> first = listen(one, topic, SubscriptionMode.BROADCASTING);
            BlockingQueue<EventMeshMessage> second = listen(two, topic, SubscriptionMode.BROADCASTING);
            EventMeshTCPClient<EventMeshMessage> publisher = client("g", false, EventMeshMessage.class);
            publisher.broadcast(message(topic, "to all"), 20000);
            equal(take(first).getBody(), "to all");
            equal(take(second).getBody(), "to all");
        });
        check("CloudEvents: a subscriber gets the event that was published", () -> {
            String topic = name("events");
            EventMeshTCPClient<CloudEvent> subscriber = client("events", true, CloudEvent.class);
            BlockingQueue<CloudEvent> got = listen(subscriber, topic, SubscriptionMode.CLUSTERING);
            EventMeshTCPClient<CloudEvent> publisher = client("events", false, CloudEvent.class);
            equal(publisher.publish(event(topic, "e1"), 20000).getHeader().getCode(), 0);
            CloudEvent event = take(got);
            equal(event.getId() + event.getType() + event.getSubject(), "e1cloudevents" + topic);
            equal(new String(event.getData().toBytes(), StandardCharsets.UTF_8), "{\"n\":\"e1\"}");
        });
        check("request and reply", () -> {
            String topic = name("rr");
            EventMeshTCPClient<EventMeshMessage> worker = client("workers", true, EventMeshMessage.class);
            worker.registerSubBusiHandler(request -> {
                EventMeshMessage reply = message(request.getTopic(), request.getBody() + " pong");
                reply.getProperties().putAll(request.getProperties());
                return Optional.of(reply);
            });
            worker.subscribe(topic, SubscriptionMode.CLUSTERING, SubscriptionType.SYNC);
            worker.listen();
            EventMeshTCPClient<EventMeshMessage> caller = client("callers", false, EventMeshMessage.class);
            Package reply = caller.rr(message(topic, "ping"), 20000);
            equal(reply.getHeader().getCode(), 0);
            equal(reply.getBody().toString().contains("ping pong"), true);
        });
        check("HTTP v1: both formats are published, a subscriber by URL gets them", () -> {
            String topic = name("http");
            BlockingQueue<String> got = new LinkedBlockingQueue<>();
            HttpServer receiver = HttpServer.create(new InetSocketAddress("127.0.0.1", 0), 0);
            receiver.createContext("/take", exchange -> {
                got.add(URLDecoder.decode(new String(exchange.getRequestBody().readAllBytes(), StandardCharsets.UTF_8), StandardCharsets.UTF_8));
                byte[] answer = "{\"retCode\":1}".getBytes(StandardCharsets.UTF_8);
                exchange.sendResponseHeaders(200, answer.length);
                exchange.getResponseBody().write(answer);
                exchange.close();
            });
            receiver.start();
            String url = "http://127.0.0.1:" + receiver.getAddress().getPort() + "/take";
            EventMeshHttpConsumer consumer = new EventMeshHttpConsumer(http());
            SubscriptionItem item = new SubscriptionItem(topic, SubscriptionMode.CLUSTERING, SubscriptionType.ASYNC);
            consumer.subscribe(List.of(item), url);
            EventMeshHttpProducer producer = new EventMeshHttpProducer(http());
            producer.publish(org.apache.eventmesh.common.EventMeshMessage.builder().bizSeqNo("b1").uniqueId("u1").topic(topic)
                .content("hello").build().addProp("ttl", "30000"));
            String form = take(got);
            equal(form.contains("content=hello&") && form.contains("bizseqno=b1") && form.contains("uniqueId=u1"), true);
            producer.publish(event(topic, "h2"));
            form = take(got);
            equal(form.contains("\"data_base64\":\"eyJuIjoiaDIifQ==\""), true);
            equal(form.startsWith("content={") && form.contains("\"source\":\"/java\""), true);
            consumer.unsubscribe(List.of(topic), url);
            receiver.stop(0);
        });
        check("HTTP v1: a request is answered by a TCP worker", () -> {
            String topic = name("sync");
            EventMeshTCPClient<CloudEvent> worker = client("sync", true, CloudEvent.class);
            // tells the server which format this process reads
            client("sync", false, CloudEvent.class).publish(event("elsewhere", "0"), 20000);
            worker.registerSubBusiHandler(request -> Optional.of(CloudEventBuilder.from(request).withId("answer").build()));
            worker.subscribe(topic, SubscriptionMode.CLUSTERING, SubscriptionType.SYNC);
            worker.listen();
            // this client cannot construct its own class of replies, whatever a server says: its complaint has the answer that came
            try {
                new EventMeshHttpProducer(http()).request(event(topic, "question"), 20000);
                throw new AssertionError("it can read replies now: look at the reply itself");
            } catch (EventMeshException failure) {
                String complaint = String.valueOf(failure.getCause().getCause().getMessage());
                equal(complaint.contains("SendMessageResponseBody$ReplyMessage"), true);
                equal(complaint.contains("\"id\":\"answer\""), true);
            }
        });
        System.out.println(passed + " passed, " + failed + " failed");
        System.exit(failed == 0 ? 0 : 1);
    }
}
