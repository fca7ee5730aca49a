// Checks that a clean close neither hangs nor reports an error. Both are races, so each test repeats.
package closing

import (
	"os"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill"
	watermillamqp "github.com/ThreeDotsLabs/watermill-amqp/v3/pkg/amqp"
	"github.com/ThreeDotsLabs/watermill/message"
	amqp "github.com/rabbitmq/amqp091-go"
)

const closes = 200

func check(t *testing.T, round int, err error) {
	t.Helper()
	if err != nil {
		t.Fatalf("round %d: %v", round, err)
	}
}

func TestCleanCloseNotifiesNoError(t *testing.T) {
	for round := 1; round <= closes; round++ {
		connection, err := amqp.Dial(os.Getenv("AMQP_URL"))
		check(t, round, err)
		notified := connection.NotifyClose(make(chan *amqp.Error, 1))
		check(t, round, connection.Close())
		if reason := <-notified; reason != nil {
			t.Fatalf("round %d: NotifyClose reported %v", round, reason)
		}
	}
}

func TestWatermillPublisherCloses(t *testing.T) {
	config := watermillamqp.NewNonDurableQueueConfig(os.Getenv("AMQP_URL"))
	for round := 1; round <= closes; round++ {
		publisher, err := watermillamqp.NewPublisher(config, watermill.NopLogger{})
		check(t, round, err)
		check(t, round, publisher.Publish("closing", message.NewMessage(watermill.NewUUID(), []byte("x"))))
		closed := make(chan error, 1)
		go func() { closed <- publisher.Close() }()
		select {
		case err := <-closed:
			check(t, round, err)
		case <-time.After(20 * time.Second):
			t.Fatalf("round %d: Close hangs", round)
		}
	}
}
