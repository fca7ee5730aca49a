import com.rabbitmq.client.amqp.Connection;
import com.rabbitmq.client.amqp.Environment;
import com.rabbitmq.client.amqp.Management;
import com.rabbitmq.client.amqp.Management.ExchangeType;
import com.rabbitmq.client.amqp.impl.AmqpEnvironmentBuilder;
import java.util.ArrayDeque;
import java.util.Collections;
import java.util.Deque;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.UUID;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.Callable;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** The connections, names and observations of one scenario. */
final class Fixture implements AutoCloseable {
    interface Action {
        void run() throws Exception;
    }

    static final long WAIT_MS = 10_000;
    private static final Environment ENVIRONMENT = new AmqpEnvironmentBuilder().build();

    final String address;
    final Map<String, String> observed = Collections.synchronizedMap(new LinkedHashMap<>());
    final List<String> unmet = new CopyOnWriteArrayList<>();

    // Unique names let the scenarios run repeatedly against one broker.
    private final String prefix = UUID.randomUUID().toString().substring(0, 8) + "-";
    private final Deque<AutoCloseable> resources = new ArrayDeque<>();
    private Connection connection;

    Fixture(String address) {
        this.address = address;
    }

    /** Records an observation, which is compared as text. A mismatch does not stop the scenario. */
    void expect(String label, Object actual, Object wanted) {
        String key = label;
        for (int repeat = 2; observed.containsKey(key); repeat++) {
            key = label + " (" + repeat + ")";
        }
        observed.put(key, String.valueOf(actual));
        if (!String.valueOf(actual).equals(String.valueOf(wanted))) {
            unmet.add(key + " is " + actual + " instead of " + wanted);
        }
    }

    /** Records a state that the broker reaches asynchronously. */
    void expectSoon(String label, Callable<Object> probe, Object wanted) throws Exception {
        long deadline = System.nanoTime() + TimeUnit.MILLISECONDS.toNanos(WAIT_MS);
        Object actual = probe.call();
        while (!String.valueOf(actual).equals(String.valueOf(wanted)) && System.nanoTime() < deadline) {
            Thread.sleep(20);
            actual = probe.call();
        }
        expect(label, actual, wanted);
    }

    void expectReady(String queue, long count) throws Exception {
        expectSoon("ready messages", () -> management().queueInfo(queue).messageCount(), count);
    }

    /** Returns the name of the exception class that the action throws, or "none". */
    static String failureOf(Action action) {
        try {
            action.run();
            return "none";
        } catch (Exception error) {
            return error.getClass().getSimpleName();
        }
    }

    static <T> T take(BlockingQueue<T> queue) throws Exception {
        T item = queue.poll(WAIT_MS, TimeUnit.MILLISECONDS);
        if (item == null) {
            throw new TimeoutException("nothing arrived");
        }
        return item;
    }

    String name(String suffix) {
        return prefix + suffix;
    }

    <T extends AutoCloseable> T closeLater(T resource) {
        resources.push(resource);
        return resource;
    }

    /** Opens a connection of RabbitMQ's client. Recovery is off, because it would hide a dropped connection. */
    Connection connect(String password) {
        return closeLater(ENVIRONMENT.connectionBuilder()
                .uri("amqp://guest:" + password + "@" + address + "/%2f")
                .recovery().activated(false).connectionBuilder()
                .build());
    }

    Connection connection() {
        if (connection == null) {
            connection = connect("guest");
        }
        return connection;
    }

    Management management() {
        return connection().management();
    }

    String queue(String suffix) {
        return management().queue(name(suffix)).classic().queue().declare().name();
    }

    String exchange(String suffix, ExchangeType type) {
        management().exchange(name(suffix)).type(type).declare();
        return name(suffix);
    }

    /** Binds the queue to the exchange with each key, and returns the queue. */
    String bind(String queue, String exchange, String... keys) {
        for (String key : keys) {
            management().binding().sourceExchange(exchange).destinationQueue(queue).key(key).bind();
        }
        return queue;
    }

    @Override
    public void close() throws Exception {
        while (!resources.isEmpty()) {
            resources.pop().close();
        }
    }
}
