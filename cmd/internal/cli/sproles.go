package cli

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/spcat"
	"github.com/parley-mesh/parley/sp"
)

// received is what a role has received.
func (s *spSession) received(recv func(context.Context) (sp.Message, error)) spcat.Receiver {
	return func(ctx context.Context) (spcat.Message, error) {
		m, err := recv(ctx)
		if err != nil {
			return spcat.Message{}, err
		}
		from := m.Remote.String()
		return spcat.Message{Body: m.Body, From: from, Node: m.Node, Peer: proven(m.Peer), Time: time.Now()}, nil
	}
}

func openPush(s *spSession) error {
	p, err := sp.NewPusher(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown = p.Socket, p.Shutdown
	s.send = func(ctx context.Context, body []byte) error { return p.Send(ctx, body) }
	return nil
}

func openReq(s *spSession) error {
	r, err := sp.NewRequester(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown = r.Socket, r.Shutdown
	s.ask = func(ctx context.Context, question []byte, answered func(spcat.Message) error) error {
		x := sp.Exchange{Body: question}
		if err := r.Do(ctx, &x); err != nil {
			return err
		}
		return answered(spcat.Message{Body: x.Reply, From: x.Remote.String(), Node: x.Node, Time: time.Now()})
	}
	return nil
}

func openPub(s *spSession) error {
	p, err := sp.NewPublisher(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown, s.send = p.Socket, p.Shutdown, s.paced(p.Send)
	return nil
}

func openSub(s *spSession) error {
	b, err := sp.NewSubscriber(s.cfg)
	if err != nil {
		return err
	}
	prefixes := s.StringSlice("subscribe")
	if len(prefixes) == 0 {
		prefixes = []string{""}
	}
	for _, prefix := range prefixes {
		b.Subscribe(prefix)
	}
	s.sock, s.shutdown, s.receive = b.Socket, b.Shutdown, s.received(b.Recv)
	return nil
}

func openPair(s *spSession) error {
	p, err := sp.NewPair(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown, s.receive = p.Socket, p.Shutdown, s.received(p.Recv)
	s.send = func(ctx context.Context, body []byte) error { return p.Send(ctx, body) }
	return nil
}

func openBus(s *spSession) error {
	b, err := sp.NewBus(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown, s.send, s.receive, s.joinName = b.Socket, b.Shutdown, s.paced(b.Send), s.received(b.Recv), b.Join
	return nil
}

func openStar(s *spSession) error {
	t, err := sp.NewStar(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown, s.send, s.receive = t.Socket, t.Shutdown, s.paced(t.Send), s.received(t.Recv)
	return nil
}

func openPeer(s *spSession) error {
	p, err := sp.NewPeer(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown, s.receive = p.Socket, p.Shutdown, s.received(p.Recv)
	s.send = func(ctx context.Context, body []byte) error { return p.Send(ctx, body) }
	if s.Bool("all") {
		s.send = s.paced(p.SendAll)
	}
	return nil
}

// A role that sends to all does not wait for who is slow, and leaves them out instead. Here
// nothing is in such a hurry.
const (
	paceBytes = 256 << 10              // between two looks at the queues
	paceQueue = 4 << 20                // in a queue that is slow; half of what there may be
	paceLook  = 2 * time.Millisecond   // until the next look at it
	paceTime  = 500 * time.Millisecond // for it to get shorter
)

// paced waits for slow peers before it sends, but for none that stands still.
func (s *spSession) paced(send func(parts ...[]byte) error) spcat.Sender {
	since := 0
	return func(ctx context.Context, body []byte) error {
		if since += len(body) + 512; since > paceBytes {
			since = 0
			if err := s.awaitSlow(ctx); err != nil {
				return err
			}
		}
		return send(body)
	}
}

func (s *spSession) awaitSlow(ctx context.Context) error {
	tick := time.NewTicker(paceLook)
	defer tick.Stop()
	for longest, since := 0, time.Now(); ; {
		queued := 0
		for _, p := range s.sock.Peers() {
			queued = max(queued, p.QueuedBytes)
		}
		if queued != longest {
			longest, since = queued, time.Now()
		}
		if queued < paceQueue || time.Since(since) > paceTime {
			return nil
		}
		select {
		case <-tick.C:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
