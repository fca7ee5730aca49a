// Usage: client publish|consume AMQP_URL QUEUE COUNT. Moves durable messages over AMQP 1.0 with go-amqp,
// and prints the elapsed seconds.
package main

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"log"
	"net"
	"net/url"
	"os"
	"strconv"
	"time"

	"github.com/Azure/go-amqp"
)

const (
	bodyBytes = 1024
	// The most messages that wait for the server's outcome, and the consumer's credit.
	window = 1000
)

func main() {
	if len(os.Args) != 5 {
		log.Fatal("usage: client publish|consume AMQP_URL QUEUE COUNT")
	}
	workload := map[string]func(context.Context, *amqp.Session, string, uint64){
		"publish": publish,
		"consume": consume,
	}[os.Args[1]]
	if workload == nil {
		log.Fatalf("invalid workload %q: expected publish or consume", os.Args[1])
	}
	ctx := context.Background()
	server := must(url.Parse(os.Args[2]))
	password, _ := server.User.Password()
	options := amqp.ConnOptions{SASLType: amqp.SASLTypePlain(server.User.Username(), password)}
	connection := must(amqp.NewConn(ctx, batchWrites(must(net.Dial("tcp", server.Host))), &options))
	session := must(connection.NewSession(ctx, nil))

	started := time.Now()
	workload(ctx, session, "/queues/"+os.Args[3], must(strconv.ParseUint(os.Args[4], 10, 64)))
	// The server's reply shows that it has read every outcome.
	check(session.Close(ctx))
	fmt.Println(time.Since(started).Seconds())
	check(connection.Close())
}

func publish(ctx context.Context, session *amqp.Session, address string, count uint64) {
	options := amqp.SenderOptions{SettlementMode: amqp.SenderSettleModeUnsettled.Ptr()}
	sender := must(session.NewSender(ctx, address, &options))
	body := bytes.Repeat([]byte("x"), bodyBytes)
	message := amqp.NewMessage(body)
	message.Header = &amqp.MessageHeader{Durable: true, Priority: 4}
	var pending []amqp.SendReceipt
	for number := range count {
		if len(pending) == window {
			expectAccepted(ctx, pending[0])
			pending = pending[1:]
		}
		binary.BigEndian.PutUint64(body, number)
		pending = append(pending, must(sender.SendWithReceipt(ctx, message, nil)))
	}
	for _, receipt := range pending {
		expectAccepted(ctx, receipt)
	}
}

func expectAccepted(ctx context.Context, receipt amqp.SendReceipt) {
	outcome := must(receipt.Wait(ctx))
	if _, accepted := outcome.(*amqp.StateAccepted); !accepted {
		log.Fatalf("the server did not accept a message: %v", outcome)
	}
}

func consume(ctx context.Context, session *amqp.Session, address string, count uint64) {
	receiver := must(session.NewReceiver(ctx, address, &amqp.ReceiverOptions{Credit: window}))
	for number := range count {
		message := must(receiver.Receive(ctx, nil))
		if body := message.GetData(); len(body) != bodyBytes || binary.BigEndian.Uint64(body) != number {
			log.Fatalf("message %d is missing, duplicated, damaged or out of order", number)
		}
		check(receiver.AcceptMessage(ctx, message))
	}
}

// batchingConn joins frames into larger writes. go-amqp makes a system call for each frame,
// which would take CPU time from the server.
type batchingConn struct {
	net.Conn
	frames chan []byte
}

func batchWrites(socket net.Conn) net.Conn {
	conn := batchingConn{socket, make(chan []byte, window)}
	go func() {
		for frame := range conn.frames {
			// The pause lets further frames arrive.
			time.Sleep(200 * time.Microsecond)
			batch := net.Buffers{frame}
			for range len(conn.frames) {
				batch = append(batch, <-conn.frames)
			}
			// The client's reader reports a broken connection.
			if _, err := batch.WriteTo(socket); err != nil {
				return
			}
		}
	}()
	return conn
}

func (conn batchingConn) Write(frame []byte) (int, error) {
	conn.frames <- bytes.Clone(frame)
	return len(frame), nil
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
