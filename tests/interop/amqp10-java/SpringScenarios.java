import jakarta.jms.ConnectionFactory;
import jakarta.jms.JMSException;
import jakarta.jms.Message;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.stream.IntStream;
import org.apache.qpid.jms.JmsConnectionFactory;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.autoconfigure.jms.JmsAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.jms.core.JmsTemplate;

/** Scenarios for Spring Boot with Qpid JMS, on quorum queues and with the settings that the manual gives. */
public final class SpringScenarios {
    private static final int REDELIVERIES_MAX = 2;

    @ImportAutoConfiguration(JmsAutoConfiguration.class)
    static class Application {
        @Bean
        ConnectionFactory connectionFactory(@Value("${broker.url}") String url) {
            return new JmsConnectionFactory("guest", "guest", url);
        }
    }

    static class Listener {
        final BlockingQueue<String> deliveries = new LinkedBlockingQueue<>();

        @JmsListener(destination = "${broker.queue}")
        void onMessage(Message message) throws JMSException {
            deliveries.add(describe(message));
            if (message.getBody(String.class).equals("poison")) {
                throw new IllegalArgumentException("cannot process this message");
            }
        }
    }

    public static void main(String[] arguments) throws Exception {
        Scenarios scenarios = new Scenarios();
        scenarios.add("JmsListener with a redelivery limit", SpringScenarios::listener);
        scenarios.add("JmsTemplate.receive with a redelivery limit", SpringScenarios::receive);
        scenarios.runAndExit(arguments);
    }

    static void listener(Fixture fixture) throws Exception {
        String dead = fixture.queue("dead");
        String queue = fixture.management().queue(fixture.name("orders"))
                .deadLetterExchange("").deadLetterRoutingKey(dead).quorum().queue().declare().name();
        ApplicationContext context = start(fixture, queue, Application.class, Listener.class);
        JmsTemplate template = context.getBean(JmsTemplate.class);
        BlockingQueue<String> deliveries = context.getBean(Listener.class).deliveries;

        template.convertAndSend("/queues/" + queue, "first");
        fixture.expect("processed", Fixture.take(deliveries), "first 1");
        template.convertAndSend("/queues/" + queue, "poison");
        for (int delivery = 1; delivery <= REDELIVERIES_MAX + 1; delivery++) {
            fixture.expect("failed", Fixture.take(deliveries), "poison " + delivery);
        }
        fixture.expect("dead letter", template.receiveAndConvert("/queues/" + dead), "poison");
        template.convertAndSend("/queues/" + queue, "last");
        fixture.expect("processed", Fixture.take(deliveries), "last 1");
        fixture.expectReady(queue, 0);
    }

    /** Each call prefetches all messages, and releases those that it does not return. */
    static void receive(Fixture fixture) throws Exception {
        String queue = fixture.management().queue(fixture.name("polled")).quorum().queue().declare().name();
        JmsTemplate template = start(fixture, queue, Application.class).getBean(JmsTemplate.class);
        List<String> texts = IntStream.range(0, 10).mapToObj(String::valueOf).toList();
        texts.forEach(text -> template.convertAndSend("/queues/" + queue, text));

        List<String> received = new ArrayList<>();
        Message message;
        while (received.size() < texts.size() && (message = template.receive("/queues/" + queue)) != null) {
            received.add(describe(message));
        }
        // RabbitMQ's order depends on when the released messages return.
        received.sort(null);
        fixture.expect("received", received, texts.stream().map(text -> text + " 1").toList());
        fixture.expectReady(queue, 0);
    }

    private static ApplicationContext start(Fixture fixture, String queue, Class<?>... sources) {
        String url = "amqp://" + fixture.address + "?jms.redeliveryPolicy.maxRedeliveries=" + REDELIVERIES_MAX;
        return fixture.closeLater(new SpringApplicationBuilder(sources)
                .properties(
                        "spring.jms.listener.session.transacted=false",
                        "spring.jms.listener.session.acknowledge-mode=client",
                        "spring.jms.template.receive-timeout=" + Fixture.WAIT_MS + "ms",
                        "spring.main.banner-mode=off",
                        "spring.main.log-startup-info=false",
                        "broker.url=" + url,
                        "broker.queue=/queues/" + queue)
                .run());
    }

    /** Returns the text, and the number of this delivery. */
    private static String describe(Message message) throws JMSException {
        return message.getBody(String.class) + " " + message.getIntProperty("JMSXDeliveryCount");
    }
}
