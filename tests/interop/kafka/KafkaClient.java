import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.*;
import java.util.concurrent.Future;
import org.apache.kafka.clients.admin.*;
import org.apache.kafka.clients.consumer.*;
import org.apache.kafka.clients.producer.*;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.*;

/** Kafka's own clients. The argument is the broker's address. */
public class KafkaClient extends EngineClient {
    final Admin admin;
    final Producer<String, byte[]> producer;
    final Consumer<String, byte[]> consumer;

    KafkaClient(String address) {
        Map<String, Object> config = Map.of(
            "bootstrap.servers", address, "reconnect.backoff.max.ms", 200, "retry.backoff.max.ms", 200,
            // A new partition may refuse the first batch but accept the second. Retries of the first would then always fail.
            "max.in.flight.requests.per.connection", 1,
            "linger.ms", 0, "fetch.max.wait.ms", 10, "allow.auto.create.topics", false, "enable.metrics.push", false);
        admin = Admin.create(config);
        producer = new KafkaProducer<>(config, new StringSerializer(), new ByteArraySerializer());
        consumer = new KafkaConsumer<>(config, new StringDeserializer(), new ByteArrayDeserializer());
    }

    void ping() throws Exception {
        if (admin.describeCluster().nodes().get().isEmpty()) throw new IllegalStateException("no broker is ready");
    }

    void create(String topic, int partitions) throws Exception {
        admin.createTopics(List.of(new NewTopic(topic, partitions, (short) 1))).all().get();
    }

    void delete(String topic) throws Exception {
        admin.deleteTopics(List.of(topic)).all().get();
    }

    void write(String topic, List<Entry> records) throws Exception {
        List<Future<RecordMetadata>> results = new ArrayList<>();
        for (Entry entry : records) {
            ProducerRecord<String, byte[]> record = new ProducerRecord<>(topic, entry.partition, entry.key, entry.value);
            entry.headers.forEach((name, value) -> record.headers().add(name, value.getBytes(UTF_8)));
            results.add(producer.send(record));
        }
        for (Future<RecordMetadata> result : results) result.get();
    }

    List<Entry> read(String topic) throws Exception {
        List<TopicPartition> partitions = admin.describeTopics(List.of(topic)).allTopicNames().get().get(topic)
            .partitions().stream().map(info -> new TopicPartition(topic, info.partition())).toList();
        consumer.assign(partitions);
        consumer.seekToBeginning(partitions);
        Map<TopicPartition, Long> ends = consumer.endOffsets(partitions);
        List<Entry> entries = new ArrayList<>();
        while (partitions.stream().anyMatch(partition -> consumer.position(partition) < ends.get(partition))) {
            for (ConsumerRecord<String, byte[]> record : consumer.poll(Duration.ofMillis(100))) {
                Entry entry = new Entry();
                entry.partition = record.partition();
                entry.offset = record.offset();
                entry.key = record.key();
                entry.value = record.value();
                record.headers().forEach(header -> entry.headers.put(header.key(), new String(header.value(), UTF_8)));
                entries.add(entry);
            }
        }
        return entries;
    }

    Object execute(Command command) throws Exception {
        if (!command.op.equals("truncate")) return super.execute(command);
        TopicPartition partition = new TopicPartition(command.topic, 0);
        return admin.deleteRecords(Map.of(partition, RecordsToDelete.beforeOffset(command.offset))).all().get();
    }

    public static void main(String[] arguments) throws Exception {
        new KafkaClient(arguments[0]).serve();
    }
}
