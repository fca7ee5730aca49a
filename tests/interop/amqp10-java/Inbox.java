import static java.nio.charset.StandardCharsets.UTF_8;

import com.rabbitmq.client.amqp.Consumer;
import com.rabbitmq.client.amqp.ConsumerBuilder;
import com.rabbitmq.client.amqp.Message;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.UnaryOperator;

/** A consumer of RabbitMQ's client, whose deliveries a scenario takes one at a time. */
final class Inbox {
    record Delivery(Consumer.Context context, Message message) {
        String text() {
            return new String(message.body(), UTF_8);
        }
    }

    final Consumer consumer;
    private final BlockingQueue<Delivery> deliveries = new LinkedBlockingQueue<>();

    Inbox(Fixture fixture, String queue) {
        this(fixture, queue, builder -> builder);
    }

    Inbox(Fixture fixture, String queue, UnaryOperator<ConsumerBuilder> options) {
        consumer = options.apply(fixture.connection().consumerBuilder().queue(queue))
                .messageHandler((context, message) -> deliveries.add(new Delivery(context, message)))
                .build();
    }

    Delivery take() throws Exception {
        return Fixture.take(deliveries);
    }

    /** Accepts the next deliveries, and returns their bodies. */
    List<String> accept(int count) throws Exception {
        List<String> texts = new ArrayList<>();
        while (texts.size() < count) {
            Delivery delivery = take();
            delivery.context().accept();
            texts.add(delivery.text());
        }
        return texts;
    }
}
