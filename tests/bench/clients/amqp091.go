// Usage: client AMQP_URL SECONDS. Runs the workload of lapin.rs with amqp091-go.
package main

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"log"
	"os"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

const (
	queue    = "bench-amqp091-go"
	window   = 1000
	prefetch = 1000
	// A body starts with its sequence number. The byte at this offset is 1 in the last message.
	lastFlag = 8
)

func main() {
	if len(os.Args) != 3 {
		log.Fatal("usage: client AMQP_URL SECONDS")
	}
	duration := must(time.ParseDuration(os.Args[2] + "s"))
	publishing, consuming := must(amqp.Dial(os.Args[1])), must(amqp.Dial(os.Args[1]))
	defer publishing.Close()
	defer consuming.Close()
	publisher, receiver := must(publishing.Channel()), must(consuming.Channel())
	check(publisher.Confirm(false))
	must(receiver.QueueDelete(queue, false, false, false))
	must(receiver.QueueDeclare(queue, true, false, false, false, nil))
	check(receiver.Qos(prefetch, 0, false))
	deliveries := must(receiver.Consume(queue, "", false, false, false, false, nil))

	started := time.Now()
	consumed := make(chan uint64)
	go func() { consumed <- consume(deliveries) }()
	publish(publisher, started.Add(duration))
	count := <-consumed
	fmt.Printf("{\"count\":%d,\"seconds\":%f}\n", count, time.Since(started).Seconds())

	must(receiver.QueueDelete(queue, false, false, false))
}

func publish(channel *amqp.Channel, deadline time.Time) {
	var pending []*amqp.DeferredConfirmation
	body := bytes.Repeat([]byte("x"), 256)
	for number := uint64(0); body[lastFlag] != 1; number++ {
		if len(pending) == window {
			expectAck(pending[0])
			pending = pending[1:]
		}
		binary.BigEndian.PutUint64(body, number)
		if time.Now().After(deadline) {
			body[lastFlag] = 1
		}
		message := amqp.Publishing{DeliveryMode: amqp.Persistent, Body: body}
		pending = append(pending, must(channel.PublishWithDeferredConfirm("", queue, false, false, message)))
	}
	for _, confirm := range pending {
		expectAck(confirm)
	}
}

func expectAck(confirm *amqp.DeferredConfirmation) {
	if !confirm.Wait() {
		log.Fatal("the server rejected a message")
	}
}

// consume returns the number of messages.
func consume(deliveries <-chan amqp.Delivery) uint64 {
	for count := uint64(0); ; count++ {
		delivery, open := <-deliveries
		if !open || binary.BigEndian.Uint64(delivery.Body) != count {
			log.Fatalf("message %d is missing, duplicated or out of order", count)
		}
		check(delivery.Ack(false))
		if delivery.Body[lastFlag] == 1 {
			return count + 1
		}
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}
