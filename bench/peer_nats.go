package main

import (
	"context"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/nats-io/nats.go"
	"github.com/parley-mesh/parley/bench/internal/natsd"
	"github.com/parley-mesh/parley/bench/internal/rig"
	"github.com/parley-mesh/parley/identity"
)

// natsPeer is core NATS: a server in a process of its own, and a client on each
// side. Its limits for what is pending are raised, so that nothing is dropped.
type natsPeer struct {
	identity *identity.Identity // nil: connections are open
}

const natsSubject = "bench"

func (p natsPeer) help(task) (string, error) {
	o := server.Options{MaxPending: 512 << 20}
	if p.identity != nil {
		o.TLSConfig = p.identity.TLS()
	}
	return natsd.Start(o)
}

func (p natsPeer) dial(url string) (*nats.Conn, error) {
	if p.identity != nil {
		return nats.Connect(url, nats.Secure(p.identity.TLS()))
	}
	return nats.Connect(url)
}

func (p natsPeer) receive(t task, s *sink) (string, error) {
	nc, err := p.dial(t.helper)
	if err != nil {
		return "", err
	}
	handle := func(m *nats.Msg) { m.Respond(m.Data) }
	if t.kind == oneWay {
		handle = func(m *nats.Msg) { s.take(m.Data) }
	}
	if t.kind.isCall() {
		handle = natsCallHandler(t)
	}
	queue := "" // none
	if t.kind == named || t.kind.isProduction() {
		queue = productionGroup
	}
	sub, err := nc.QueueSubscribe(natsSubject, queue, handle)
	if err != nil {
		return "", err
	}
	if err := sub.SetPendingLimits(-1, 1<<30); err != nil {
		return "", err
	}
	return t.helper, nc.Flush()
}

// natsCallHandler returns the subscription's callback for the tests of calls. The client runs callbacks one at a
// time, which is fastest for a quick handler, but a handler that waits needs a goroutine for each message.
func natsCallHandler(t task) nats.MsgHandler {
	handle := func(m *nats.Msg) {
		ctx := context.Background()
		if t.kind.isProduction() {
			ctx = rig.Must(withTrace(ctx, m.Header.Get(traceHeader)))
		}
		t.work(ctx, m.Data[waitIndex])
		rig.Check(m.Respond(m.Data))
	}
	if t.kind.waits() {
		return func(m *nats.Msg) { go handle(m) }
	}
	return handle
}

func (p natsPeer) connect(t task) (sender, error) {
	nc, err := p.dial(t.helper)
	if err != nil {
		return nil, err
	}
	return natsSender{nc, t.kind}, nil
}

type natsSender struct {
	*nats.Conn
	kind kind
}

func (s natsSender) caller() (roundTrip, error) {
	if s.kind.isProduction() {
		return s.productionCall, nil
	}
	return func(body []byte) ([]byte, error) {
		m, err := s.Request(natsSubject, body, 10*time.Second)
		if err != nil {
			return nil, err
		}
		return m.Data, nil
	}, nil
}

func (s natsSender) productionCall(body []byte) ([]byte, error) {
	ctx, cancel := s.kind.callContext()
	defer cancel()
	m, err := s.RequestMsgWithContext(ctx, &nats.Msg{Subject: natsSubject, Header: nats.Header{traceHeader: {newTraceparent()}}, Data: body})
	if err != nil {
		return nil, err
	}
	return m.Data, nil
}

func (s natsSender) push(body []byte) error { return s.Publish(natsSubject, body) }
func (s natsSender) flush() error           { return s.FlushTimeout(time.Minute) }
func (s natsSender) close()                 { s.Close() }

func (p natsPeer) publish(t task) (string, publisher, error) {
	nc, err := p.dial(t.helper)
	return t.helper, natsPublisher{nc}, err
}

// natsPublisher leaves it to the client to send out what it has kept back.
type natsPublisher struct{ *nats.Conn }

func (p natsPublisher) publish(body []byte) error { return p.Publish(natsSubject, body) }
func (natsPublisher) flush() error                { return nil }

func (p natsPeer) subscribe(t task, takers []*taker) error {
	for _, k := range takers {
		nc, err := p.dial(t.receiver)
		if err != nil {
			return err
		}
		sub, err := nc.Subscribe(natsSubject, func(m *nats.Msg) { k.take(m.Data) })
		if err != nil {
			return err
		}
		if err := sub.SetPendingLimits(-1, 1<<30); err != nil {
			return err
		}
		if err := nc.Flush(); err != nil {
			return err
		}
	}
	return nil
}
