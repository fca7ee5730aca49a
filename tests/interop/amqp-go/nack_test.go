package closing

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	watermillamqp "github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	"github.com/ThreeDotsLabs/watermill/message"
	amqp "github.com/rabbitmq/amqp091-go"
)

// Watermill cannot parse the header x-delivery-count, so after one Nack it requeues every redelivery itself.
func TestWatermillNackDoesNotBlockQuorumQueue(t *testing.T) {
	for round, arguments := range []amqp.Table{
		{"x-queue-type": "quorum"},
		{"x-queue-type": "quorum", "x-dead-letter-exchange": "amq.fanout"},
	} {
		queue := "nack-" + watermill.NewUUID()
		config := watermillamqp.NewDurableQueueConfig(os.Getenv("AMQP_URL"))
		config.Queue.Arguments = arguments
		config.Publish.ConfirmDelivery = true
		subscriber, err := watermillamqp.NewSubscriber(config, watermill.NopLogger{})
		check(t, round, err)
		messages, err := subscriber.Subscribe(context.Background(), queue)
		check(t, round, err)
		publisher, err := watermillamqp.NewPublisher(config, watermill.NopLogger{})
		check(t, round, err)
		ids := []string{"bad", "1", "2", "3", "4"}
		for _, id := range ids {
			check(t, round, publisher.Publish(queue, message.NewMessage(id, []byte("x"))))
		}
		for _, id := range ids {
			select {
			case received := <-messages:
				if received.UUID != id {
					t.Fatalf("%v: received message %s, expected %s", arguments, received.UUID, id)
				}
				if id == "bad" {
					received.Nack()
				} else {
					received.Ack()
				}
			case <-time.After(20 * time.Second):
				t.Fatalf("%v: message %s did not arrive", arguments, id)
			}
		}
		check(t, round, subscriber.Close())
		check(t, round, publisher.Close())
	}
}
