// Generates MQTT 3.1.1 load with Eclipse Paho, and fails unless every message arrives.
//
//	client ADDRESS flow SECONDS QOS PUBLISHERS SUBSCRIBERS WINDOW
//	client ADDRESS idle|offline COUNT
//
// Each mode prints one JSON line. After that, idle and offline wait for the end of their input, so that the
// caller can read the server's memory, and then test their subscriptions.
package main

import (
	"bufio"
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"log"
	"net"
	"net/url"
	"os"
	"runtime/debug"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
)

const (
	bodyBytes = 256
	// Publishers stay within this many messages of the slowest subscriber, so that no queue overflows.
	backlogMax = 4000
	// Subscribers report their progress once per batch.
	batch = 100
	// The number of sessions that are opened at the same time.
	workers = 64
	// One in this many offline sessions is resumed.
	resumeEvery = 100
	patience    = 30 * time.Second
)

func main() {
	if len(os.Args) < 4 {
		log.Fatal("usage: client ADDRESS flow|idle|offline NUMBER...")
	}
	// Paho allocates for every packet, and the collector would compete with the server.
	debug.SetGCPercent(400)
	var numbers []int
	for _, argument := range os.Args[3:] {
		numbers = append(numbers, must(strconv.Atoi(argument)))
	}
	switch mode := os.Args[2]; {
	case mode == "flow" && len(numbers) == 5:
		flow(time.Duration(numbers[0])*time.Second, byte(numbers[1]), numbers[2], numbers[3], numbers[4])
	case mode == "idle":
		idle(numbers[0])
	case mode == "offline":
		offline(numbers[0])
	default:
		log.Fatalf("invalid arguments %q", os.Args[2:])
	}
}

// flow counts deliveries. At QoS 1, the subscribers have persistent sessions.
func flow(duration time.Duration, qos byte, publishers, subscribers, window int) {
	// The process id keeps the sessions of earlier runs out of this one.
	prefix := fmt.Sprintf("bench/%d", os.Getpid())
	// progress[p][s] has a token for each batch of publisher p that subscriber s has received.
	progress := make([][]chan struct{}, publishers)
	batchesMax := max(backlogMax/batch/publishers, 1)
	for p := range progress {
		for range subscribers {
			progress[p] = append(progress[p], make(chan struct{}, batchesMax))
		}
	}
	var clients []mqtt.Client
	for s := range subscribers {
		next := make([]uint64, publishers)
		client, _ := connect(fmt.Sprintf("%s/subscriber/%d", prefix, s), qos == 0, func(body []byte) {
			p := binary.BigEndian.Uint64(body)
			if !bytes.Equal(body, message(int(p), next[p])) {
				log.Fatalf("message %d of publisher %d is missing, damaged or out of order", next[p], p)
			}
			if next[p]++; next[p]%batch == 0 {
				progress[p][s] <- struct{}{}
			}
		})
		subscribe(client, prefix, qos)
		clients = append(clients, client)
	}
	for p := range publishers {
		client, _ := connect(fmt.Sprintf("%s/publisher/%d", prefix, p), true, nil)
		clients = append(clients, client)
	}

	report := startClock()
	deadline := time.Now().Add(duration)
	var deliveries atomic.Int64
	parallel(publishers, publishers, func(p int) {
		awaitBatch := func() {
			for _, subscriber := range progress[p] {
				receive(subscriber, "a batch of messages")
			}
			deliveries.Add(int64(batch * subscribers))
		}
		var pending []mqtt.Token
		batches := 0
		for number := uint64(0); time.Now().Before(deadline); batches++ {
			if batches == batchesMax {
				awaitBatch()
				batches--
			}
			for range batch {
				if len(pending) == window {
					wait(pending[0])
					pending = pending[1:]
				}
				pending = append(pending, clients[subscribers+p].Publish(prefix, qos, false, message(p, number)))
				number++
			}
		}
		for _, token := range pending {
			wait(token)
		}
		for range batches {
			awaitBatch()
		}
	})
	report(int(deliveries.Load()))
	for _, client := range clients {
		disconnect(client)
	}
}

// idle opens clean sessions with one subscription each, and later sends a message to each.
func idle(count int) {
	report := startClock()
	inboxes := make([]chan []byte, count)
	parallel(count, workers, func(n int) {
		inboxes[n] = make(chan []byte, 1)
		client, _ := connect(deviceID(n), true, func(body []byte) { inboxes[n] <- body })
		subscribe(client, deviceTopic(n), 1)
	})
	report(count)
	must(io.ReadAll(os.Stdin))
	publisher, _ := connect("publisher", true, nil)
	parallel(count, workers, func(n int) {
		wait(publisher.Publish(deviceTopic(n), 1, false, message(n, 0)))
		expectMessage(inboxes[n], n)
	})
}

// offline leaves persistent sessions with one subscription each. Later it sends a message to a sample of
// them, and resumes those.
func offline(count int) {
	report := startClock()
	parallel(count, workers, func(n int) {
		client, _ := connect(deviceID(n), false, nil)
		subscribe(client, deviceTopic(n), 1)
		disconnect(client)
	})
	report(count)
	must(io.ReadAll(os.Stdin))
	publisher, _ := connect("publisher", true, nil)
	parallel((count+resumeEvery-1)/resumeEvery, workers, func(sample int) {
		n, inbox := sample*resumeEvery, make(chan []byte, 1)
		wait(publisher.Publish(deviceTopic(n), 1, false, message(n, 0)))
		client, resumed := connect(deviceID(n), false, func(body []byte) { inbox <- body })
		if !resumed {
			log.Fatalf("the session of %s is missing", deviceID(n))
		}
		expectMessage(inbox, n)
		disconnect(client)
	})
}

func deviceID(n int) string    { return fmt.Sprintf("device-%06d", n) }
func deviceTopic(n int) string { return "devices/" + deviceID(n) + "/commands" }

func message(source int, number uint64) []byte {
	body := make([]byte, bodyBytes)
	binary.BigEndian.PutUint64(body, uint64(source))
	binary.BigEndian.PutUint64(body[8:], number)
	return body
}

func expectMessage(inbox <-chan []byte, n int) {
	if !bytes.Equal(receive(inbox, "the message for "+deviceID(n)), message(n, 0)) {
		log.Fatalf("%s received the wrong message", deviceID(n))
	}
}

// bufferedConn saves Paho three system calls per incoming packet. Each outgoing packet is still one write.
type bufferedConn struct {
	net.Conn
	reader *bufio.Reader
}

func (conn bufferedConn) Read(buffer []byte) (int, error) { return conn.reader.Read(buffer) }

func dial(address *url.URL, _ mqtt.ClientOptions) (net.Conn, error) {
	conn, err := net.DialTimeout("tcp", address.Host, patience)
	if err != nil {
		return nil, err
	}
	return bufferedConn{conn, bufio.NewReader(conn)}, nil
}

// connect also returns whether the server had a session for the client.
func connect(id string, clean bool, onMessage func(body []byte)) (mqtt.Client, bool) {
	options := mqtt.NewClientOptions().AddBroker("tcp://" + os.Args[1]).SetCustomOpenConnectionFn(dial)
	options.SetProtocolVersion(4).SetClientID(id).SetCleanSession(clean).SetKeepAlive(5 * time.Minute)
	options.SetAutoReconnect(false).SetConnectionLostHandler(func(_ mqtt.Client, err error) {
		log.Fatalf("%s lost its connection: %v", id, err)
	})
	if onMessage != nil {
		options.SetDefaultPublishHandler(func(_ mqtt.Client, message mqtt.Message) { onMessage(message.Payload()) })
	}
	client := mqtt.NewClient(options)
	token := client.Connect()
	wait(token)
	return client, token.(*mqtt.ConnectToken).SessionPresent()
}

func subscribe(client mqtt.Client, topic string, qos byte) {
	token := client.Subscribe(topic, qos, nil)
	wait(token)
	if granted := token.(*mqtt.SubscribeToken).Result()[topic]; granted != qos {
		log.Fatalf("the subscription to %s got the code %#x: expected %d", topic, granted, qos)
	}
}

func disconnect(client mqtt.Client) { client.Disconnect(uint(patience.Milliseconds())) }

// startClock returns a function that prints the result.
func startClock() func(count int) {
	started, cpu := time.Now(), cpuSeconds()
	return func(count int) {
		seconds := time.Since(started).Seconds()
		fmt.Printf("{\"count\":%d,\"seconds\":%f,\"client_cores\":%f}\n", count, seconds, (cpuSeconds()-cpu)/seconds)
	}
}

func cpuSeconds() float64 {
	var usage syscall.Rusage
	check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
	return time.Duration(usage.Utime.Nano() + usage.Stime.Nano()).Seconds()
}

// parallel calls work for each number below count, on the given number of goroutines.
func parallel(count, goroutines int, work func(n int)) {
	var group sync.WaitGroup
	for first := range goroutines {
		group.Add(1)
		go func() {
			defer group.Done()
			for n := first; n < count; n += goroutines {
				work(n)
			}
		}()
	}
	group.Wait()
}

func receive[T any](channel <-chan T, what string) (value T) {
	select {
	case value = <-channel:
	case <-time.After(patience):
		log.Fatalf("%s did not arrive within %v", what, patience)
	}
	return value
}

func wait(token mqtt.Token) {
	receive(token.Done(), "the server's answer")
	check(token.Error())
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
