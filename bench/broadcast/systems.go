package main

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"path/filepath"
	"strings"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/bench/internal/natsd"
	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/identity"
)

const (
	oneWayTopic = "hint"
	callTopic   = "call"
)

var (
	ctx  = context.Background()
	text = strings.Repeat("x", bodySize)
	body = []byte(text)
)

func (c *child) startNode(name, seed string, h parley.Handler) *parley.Node {
	cfg := parley.Config{Identity: filepath.Join(c.identities, name), Bind: "127.0.0.1:0", Handler: h, Logger: slog.New(slog.DiscardHandler)}
	if seed != "" {
		cfg.Seeds = []string{seed}
	}
	node := rig.Must(parley.Start(cfg))
	rig.Check(node.Join(ctx))
	return node
}

func (c *child) startParleyReceivers() {
	for _, name := range receiverNames() {
		mux := parley.NewMux()
		rig.Check(mux.Func(callTopic, func(context.Context, parley.Message) ([]byte, error) { return nil, nil }))
		rig.Check(mux.Func(oneWayTopic, func(context.Context, parley.Message) ([]byte, error) {
			c.countOneWay()
			return nil, nil
		}))
		c.address = c.startNode(name, c.address, mux).Addr()
	}
}

func (c *child) startParleySender() {
	node := c.startNode("sender", c.peer, nil)
	rig.Await("every receiver", func() bool {
		receipt, err := node.Broadcast.Reliable(ctx, callTopic, body)
		return err == nil && len(receipt.Handled) == nodes
	})
	target := strings.Join(receiverNames(), ",")
	c.operations = map[string]func() error{
		"reliable": func() error {
			_, err := node.Broadcast.Reliable(ctx, callTopic, body)
			return err
		},
		"askall": func() error {
			for _, err := range parley.AskAll[string](ctx, node, target, callTopic, text, parley.QueryOptions{}) {
				if err != nil {
					return err
				}
			}
			return nil
		},
		"best-effort": func() error {
			for {
				err := node.Broadcast.BestEffort(oneWayTopic, body)
				if !errors.Is(err, cluster.ErrGossipBusy) {
					return err
				}
				time.Sleep(5 * time.Millisecond)
			}
		},
	}
}

func (c *child) tlsOf(name string) *tls.Config {
	return rig.Must(identity.Load(filepath.Join(c.identities, name))).TLS()
}

func (c *child) dialNATS(name string) *nats.Conn {
	return rig.Must(nats.Connect(c.peer, nats.Secure(c.tlsOf(name))))
}

func (c *child) startNATSServer() {
	c.address = rig.Must(natsd.Start(server.Options{TLSConfig: c.tlsOf("server")}))
}

func (c *child) startNATSReceivers() {
	for _, name := range receiverNames() {
		conn := c.dialNATS(name)
		rig.Must(conn.Subscribe(callTopic, func(m *nats.Msg) { rig.Check(m.Respond(nil)) }))
		rig.Must(conn.Subscribe(oneWayTopic, func(*nats.Msg) { c.countOneWay() }))
		rig.Check(conn.Flush())
	}
}

func (c *child) startNATSSender() {
	conn := c.dialNATS("sender")
	inboxes := make(chan *nats.Subscription, callers)
	for range callers {
		inboxes <- rig.Must(conn.SubscribeSync(nats.NewInbox()))
	}
	c.operations = map[string]func() error{
		"publish": func() error { return conn.Publish(oneWayTopic, body) },
		"gather": func() error {
			inbox := <-inboxes
			defer func() { inboxes <- inbox }()
			err := conn.PublishRequest(callTopic, inbox.Subject, body)
			for i := 0; i < nodes && err == nil; i++ {
				_, err = inbox.NextMsg(10 * time.Second)
			}
			return err
		},
	}
}
