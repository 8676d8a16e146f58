package main

import (
	"context"
	"fmt"
	"os"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/client"
)

// library is package client or nats.go, with one connection. Its methods are safe for concurrent use, and panic on errors.
type library interface {
	serveEcho()
	awaitService(to string)
	request(to string, body []byte) []byte

	subscribe(onBody func([]byte))
	publish(body []byte) // returns when the agent or server has confirmed the message
	publishAsync(body []byte)
	flush() // returns when the agent or server has confirmed all messages

	listen(onBody func([]byte))
	push(body []byte)      // returns when the agent or server has confirmed the message
	broadcast(body []byte) // returns when the listener has handled the message
}

const (
	callTimeout  = time.Minute
	serviceSlots = 256
)

// newsTopic is the topic on which this process publishes.
var newsTopic = fmt.Sprint("news", os.Getpid())

func connect(protocol, addr string) library {
	if protocol == "nats" {
		ignore := func(*nats.Conn, *nats.Subscription, error) {} // runPublisher counts what a slow consumer loses
		return natsLibrary{rig.Must(nats.Connect(addr, nats.ErrorHandler(ignore)))}
	}
	return parleyLibrary{rig.Must(client.New(client.Config{Socket: addr, Timeout: callTimeout}))}
}

type parleyLibrary struct{ client *client.Client }

func (p parleyLibrary) serveEcho() {
	echo := func(_ context.Context, m client.Message) ([]byte, error) { return m.Body, nil }
	rig.Must(p.client.Listen(context.Background(), serviceTopic, echo, client.InGroup(serviceGroup), client.Slots(serviceSlots)))
}

func (p parleyLibrary) awaitService(to string) {
	rig.Must(p.client.Request(context.Background(), to, serviceTopic, nil, client.Wait()))
}

func (p parleyLibrary) request(to string, body []byte) []byte {
	return rig.Must(p.client.Request(context.Background(), to, serviceTopic, body))
}

func (p parleyLibrary) subscribe(onBody func([]byte)) {
	handle := func(_ context.Context, m client.Message) error {
		onBody(m.Body)
		return nil
	}
	rig.Must(p.client.Subscribe(context.Background(), newsTopic, handle))
}

func (p parleyLibrary) publish(body []byte) {
	rig.Must(p.client.Publish(context.Background(), newsTopic, body))
}

func (p parleyLibrary) publishAsync(body []byte) {
	rig.Check(p.client.PublishAsync(context.Background(), newsTopic, body))
}

func (p parleyLibrary) flush() { rig.Check(p.client.Flush(context.Background())) }

func (p parleyLibrary) listen(onBody func([]byte)) {
	handle := func(_ context.Context, m client.Message) ([]byte, error) {
		onBody(m.Body)
		return nil, nil
	}
	rig.Must(p.client.Listen(context.Background(), newsTopic, handle, client.Slots(serviceSlots)))
}

func (p parleyLibrary) push(body []byte) {
	rig.Check(p.client.Push(context.Background(), serviceNode, newsTopic, body))
}

func (p parleyLibrary) broadcast(body []byte) {
	rig.Must(p.client.Broadcast(context.Background(), newsTopic, body))
}

type natsLibrary struct{ conn *nats.Conn }

func (n natsLibrary) serveEcho() {
	echo := func(m *nats.Msg) { rig.Check(m.Respond(m.Data)) }
	rig.Must(n.conn.Subscribe(serviceNode+"."+serviceTopic, echo))
	rig.Must(n.conn.QueueSubscribe(serviceGroup+"."+serviceTopic, "workers", echo))
	rig.Check(n.conn.Flush())
}

func (n natsLibrary) awaitService(to string) {
	rig.Await("the echo service", func() bool {
		_, err := n.conn.Request(to+"."+serviceTopic, nil, time.Second)
		return err == nil
	})
}

func (n natsLibrary) request(to string, body []byte) []byte {
	return rig.Must(n.conn.Request(to+"."+serviceTopic, body, callTimeout)).Data
}

func (n natsLibrary) subscribe(onBody func([]byte)) {
	rig.Must(n.conn.Subscribe(newsTopic, func(m *nats.Msg) {
		onBody(m.Data)
		if m.Reply != "" {
			rig.Check(m.Respond(nil))
		}
	}))
	rig.Check(n.conn.Flush())
	time.Sleep(100 * time.Millisecond) // NATS does not report when the other server knows of the subscription
}

func (n natsLibrary) publish(body []byte) {
	n.publishAsync(body)
	n.flush()
}

func (n natsLibrary) publishAsync(body []byte) { rig.Check(n.conn.Publish(newsTopic, body)) }

func (n natsLibrary) flush() { rig.Check(n.conn.Flush()) }

func (n natsLibrary) listen(onBody func([]byte)) { n.subscribe(onBody) }

func (n natsLibrary) push(body []byte) { n.publish(body) }

func (n natsLibrary) broadcast(body []byte) { rig.Must(n.conn.Request(newsTopic, body, callTimeout)) }
