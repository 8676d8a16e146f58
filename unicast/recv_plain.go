package unicast

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"math"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/sp"
)

// Plain controls whether a Messenger accepts messages from SP programs that are not nodes, such as nanomsg and
// NNG clients.
type Plain uint8

const (
	PlainOff Plain = iota // no plain endpoints
	PlainOn               // unauthenticated plain endpoints, open to any program that can reach them
)

// plainBytes limits the total size of the messages that are waiting or being handled on one plain endpoint.
const plainBytes = 32 << 20

// plainWait is how long a plain request waits for a slot. It matches the default interval after which mangos and NNG
// resend an unanswered request.
const plainWait = time.Minute

type plainEndpoints struct {
	m                *Messenger
	requests, pushes chan struct{} // semaphores that limit the concurrent handlers
}

func (p *plainEndpoints) init(m *Messenger) {
	p.m = m
	p.requests = make(chan struct{}, m.cfg.InFlight)
	p.pushes = make(chan struct{}, m.cfg.InFlight)
}

func (p *plainEndpoints) listen() error {
	m := p.m
	cfg := m.cfg.sp()
	cfg.StallTimeout = 0 // unauthenticated peers get the default minimum transfer rate
	cfg.MaxMessage, cfg.InFlight, cfg.TotalBytes = m.cfg.MaxMessage, m.cfg.InFlight, plainBytes
	cfg.Identity = nil // plain peers have no certificates
	rep, _ := sp.NewReplier(p.onRequest, cfg)
	pull, _ := sp.NewPuller(p.onPush, cfg)
	return cmp.Or(m.listenAt(ServicePlainRep, "plain requests", rep.Socket, m.cfg.PlainRepPort),
		m.listenAt(ServicePlainPull, "plain pushes", pull.Socket, m.cfg.PlainPullPort))
}

// onRequest answers a plain request. SP cannot express a failure, so a request that was not
// handled gets no reply.
func (p *plainEndpoints) onRequest(ctx context.Context, in sp.Inbound) []byte {
	waiting := &await.Lazy{Parent: ctx, Until: time.Now().Add(plainWait)}
	defer waiting.Stop()
	reply, ok := p.receive(ctx, waiting, codec.KindRequest, p.requests, &in)
	if ok && reply == nil {
		return []byte{} // nil would make package sp send no reply
	}
	return reply
}

func (p *plainEndpoints) onPush(ctx context.Context, in sp.Inbound) {
	p.receive(ctx, ctx, codec.KindPush, p.pushes, &in)
}

// receive handles a plain message. It waits for a slot until the waiting context is done, while the socket's limits
// apply backpressure to the connection.
func (p *plainEndpoints) receive(ctx, waiting context.Context, kind codec.Kind, slots chan struct{}, in *sp.Inbound) ([]byte, bool) {
	m := p.m
	env := wirefmt.Envelope{Kind: kind, ID: m.nextID(), To: m.name, Timeout: math.MaxInt64} // SP messages have no deadline
	if len(in.Body) > 0 {
		env.Body = in.Body
	}
	m.counters.addArrival(&env)
	select {
	case slots <- struct{}{}:
		defer func() { <-slots }()
	case <-waiting.Done():
		ctx = waiting // makes admit reject the message
	}
	s, text, reply := m.admit(ctx, &env, in)
	if s != wirefmt.StatusOK {
		m.quiet.Warn("plain message was not handled", slog.String("from", fmt.Sprint(in.Remote)),
			slog.String("kind", kind.String()), slog.String("status", s.String()), slog.String("err", text))
	}
	return reply, s == wirefmt.StatusOK
}
