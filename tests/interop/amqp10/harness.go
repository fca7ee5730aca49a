// Runs the scenarios of RabbitMQ's AMQP 1.0 client for Go, and prints the lines that compare.py reads.
package main

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/Azure/go-amqp"
	rmq "github.com/rabbitmq/rabbitmq-amqp-go-client/pkg/rabbitmqamqp"
)

const scenarioDeadline = 20 * time.Second

// test holds the result of one scenario, and the connections to close after it.
type test struct {
	Scenario    string         `json:"scenario"`
	Observed    map[string]any `json:"observed"`
	Unmet       []string       `json:"unmet"`
	ctx         context.Context
	prefix      string
	connections []*rmq.AmqpConnection
}

// check ends the scenario if a step failed.
func check(err error) {
	if err != nil {
		panic(err)
	}
}

func must[T any](value T, err error) T {
	check(err)
	return value
}

// condition returns the AMQP error condition, or else the text of the client's own error.
func condition(err error) string {
	var remote *amqp.Error
	if errors.As(err, &remote) {
		return string(remote.Condition)
	}
	return fmt.Sprint(err)
}

func (t *test) expect(label string, observed, expected any) {
	t.Observed[label] = observed
	wanted := string(must(json.Marshal(expected)))
	if string(must(json.Marshal(observed))) != wanted {
		t.Unmet = append(t.Unmet, label+": expected "+wanted)
	}
}

// name returns a name that no other run uses.
func (t *test) name(suffix string) string {
	return t.prefix + suffix
}

func (t *test) dial(password, vhost string) (*rmq.AmqpConnection, error) {
	url := fmt.Sprintf("amqp://guest:%s@%s/%s", password, os.Args[1], vhost)
	connection, err := rmq.Dial(t.ctx, url, &rmq.AmqpConnOptions{
		SASLType:              amqp.SASLTypePlain("guest", password),
		RecoveryConfiguration: &rmq.RecoveryConfiguration{ActiveRecovery: false},
	})
	if err == nil {
		t.connections = append(t.connections, connection)
	}
	return connection, err
}

func (t *test) run() {
	ctx, cancel := context.WithTimeout(context.Background(), scenarioDeadline)
	defer cancel()
	t.ctx = ctx
	defer func() {
		if failure := recover(); failure != nil {
			t.Unmet = append(t.Unmet, fmt.Sprint(failure))
		}
		for _, connection := range t.connections {
			_ = connection.Close(ctx)
		}
	}()
	for _, scenario := range scenarios {
		if scenario.name == t.Scenario {
			scenario.run(t)
			return
		}
	}
	panic("unknown scenario")
}

func main() {
	// The client logs in a tight loop when a requester loses its connection.
	slog.SetDefault(slog.New(slog.DiscardHandler))
	names := os.Args[2:]
	if len(names) == 0 {
		for _, scenario := range scenarios {
			names = append(names, scenario.name)
		}
	}
	output := json.NewEncoder(os.Stdout)
	check(output.Encode(names))
	for _, name := range names {
		t := &test{Scenario: name, Observed: map[string]any{}, Unmet: []string{}, prefix: rand.Text() + "-"}
		t.run()
		check(output.Encode(t))
	}
}
