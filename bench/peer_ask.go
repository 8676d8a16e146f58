package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/bench/internal/orderpb"
	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/codec/protobuf"
	"github.com/parley-mesh/parley/unicast"
)

// askPeer measures the API that the README shows: parley.Start with default settings, parley.Handle
// and parley.Ask. Each request and reply is a string, so the figures include JSON encoding.
// The tests of orders use structs instead, and all but one of them set Config.Codec.
type askPeer struct{ secured bool }

const (
	askTopic   = "echo"
	orderTopic = "order"
)

var errOnlyRequests = errors.New("parley.Ask is measured with requests only")

func (p askPeer) start(t task, name string, seeds ...string) (*parley.Node, error) {
	mux := parley.NewMux()
	parley.Handle(mux, askTopic, func(ctx context.Context, _ parley.Message, text string) (string, error) {
		t.work(ctx, text[waitIndex])
		return text, nil
	})
	parley.Handle(mux, orderTopic, func(_ context.Context, _ parley.Message, order *orderpb.Order) (*orderpb.Order, error) {
		return order, nil
	})
	cfg := parley.Config{Name: name, Bind: "127.0.0.1:0", Seeds: seeds, Handler: mux, Logger: slog.New(slog.DiscardHandler)}
	if t.kind.isProduction() {
		cfg.Intercept = injectParleyTrace
		mux.Use(extractParleyTrace)
	}
	if t.kind.hasOrders() && t.kind != nestedJSON {
		cfg.Codec = protobuf.Codec{}
	}
	if p.secured {
		cfg.Identity = identityDir(name)
	}
	node, err := parley.Start(cfg)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if err := node.Join(ctx); err != nil {
		return nil, errors.Join(err, node.Close())
	}
	return node, nil
}

func injectParleyTrace(ctx context.Context, call *parley.Call, next func(context.Context) error) error {
	call.Headers.Set(traceHeader, newTraceparent())
	return next(ctx)
}

func extractParleyTrace(next parley.Handler) parley.Handler {
	return parley.HandlerFunc(func(ctx context.Context, m parley.Message) ([]byte, error) {
		ctx, err := withTrace(ctx, m.Headers.Get(traceHeader))
		if err != nil {
			return nil, err
		}
		return next.Handle(ctx, m)
	})
}

func (p askPeer) receive(t task, _ *sink) (string, error) {
	node, err := p.start(t, "receiver")
	if err != nil {
		return "", err
	}
	if t.kind.isProduction() {
		err = node.Enter(productionGroup)
	}
	return node.Cluster.Addr(), err
}

func (p askPeer) connect(t task) (sender, error) {
	node, err := p.start(t, "sender", t.receiver)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	if err := node.Cluster.WaitForNode(ctx, "receiver", unicast.ServiceRep); err != nil {
		return nil, errors.Join(err, node.Close())
	}
	s := askSender{node: node, kind: t.kind, to: "receiver", texts: map[byte]string{
		noWait:    strings.Repeat("x", t.size),
		shortWait: strings.Repeat(string(shortWait), t.size),
		longWait:  strings.Repeat(string(longWait), t.size),
	}}
	if t.kind.isProduction() {
		s.to = "@" + productionGroup
		rig.Await("the group", func() bool { return len(node.Group(productionGroup).Members()) > 0 })
	}
	if t.kind.hasOrders() {
		s.order = newOrder(t.kind)
	}
	return s, nil
}

type askSender struct {
	node  *parley.Node
	kind  kind
	to    string
	order *orderpb.Order

	// texts has a text for each wait. It replaces the benchmark's binary body, which JSON would escape to several times its size.
	texts map[byte]string
}

func (s askSender) caller() (roundTrip, error) {
	if s.kind.hasOrders() {
		return orderCaller(s.order, s.echoOrder), nil
	}
	return func(body []byte) ([]byte, error) {
		ctx, cancel := s.kind.callContext()
		defer cancel()
		text := s.texts[body[waitIndex]]
		reply, err := parley.Ask[string](ctx, s.node, s.to, askTopic, text)
		if err == nil && reply != text {
			err = fmt.Errorf("the reply %q differs from the request", reply)
		}
		return body, err
	}, nil
}

func (s askSender) echoOrder(order *orderpb.Order) (*orderpb.Order, error) {
	return parley.Ask[*orderpb.Order](context.Background(), s.node, s.to, orderTopic, order)
}

func (askSender) push([]byte) error { return errOnlyRequests }
func (askSender) flush() error      { return errOnlyRequests }
func (s askSender) close()          { s.node.Close() }
