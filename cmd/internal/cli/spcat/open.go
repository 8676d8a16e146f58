package spcat

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/sp"
)

func receiver(recv func(context.Context) (sp.Message, error)) Receiver {
	return func(ctx context.Context) (Message, error) {
		m, err := recv(ctx)
		if err != nil {
			return Message{}, err
		}
		from := m.Remote.String()
		return Message{Body: m.Body, From: from, Node: m.Node, Peer: authenticatedName(m.Peer), Time: time.Now()}, nil
	}
}

func openPush(s *socketRun) error {
	p, err := sp.NewPusher(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown = p.Socket, p.Shutdown
	s.send = func(ctx context.Context, body []byte) error { return p.Send(ctx, body) }
	return nil
}

func openReq(s *socketRun) error {
	r, err := sp.NewRequester(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown = r.Socket, r.Shutdown
	s.ask = func(ctx context.Context, question []byte, answered func(Message) error) error {
		x := sp.Exchange{Body: question}
		if err := r.Do(ctx, &x); err != nil {
			return err
		}
		return answered(Message{Body: x.Reply, From: x.Remote.String(), Node: x.Node, Time: time.Now()})
	}
	return nil
}

func openPub(s *socketRun) error {
	p, err := sp.NewPublisher(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown, s.send = p.Socket, p.Shutdown, s.paced(p.Send)
	return nil
}

func openSub(s *socketRun) error {
	b, err := sp.NewSubscriber(s.cfg)
	if err != nil {
		return err
	}
	prefixes := s.opts.subscribe
	if len(prefixes) == 0 {
		prefixes = []string{""}
	}
	for _, prefix := range prefixes {
		b.Subscribe(prefix)
	}
	s.sock, s.shutdown, s.receive = b.Socket, b.Shutdown, receiver(b.Recv)
	return nil
}

func openPair(s *socketRun) error {
	p, err := sp.NewPair(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown, s.receive = p.Socket, p.Shutdown, receiver(p.Recv)
	s.send = func(ctx context.Context, body []byte) error { return p.Send(ctx, body) }
	return nil
}

func openBus(s *socketRun) error {
	b, err := sp.NewBus(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown, s.send, s.receive, s.joinMesh = b.Socket, b.Shutdown, s.paced(b.Send), receiver(b.Recv), b.Join
	return nil
}

func openStar(s *socketRun) error {
	t, err := sp.NewStar(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown, s.send, s.receive = t.Socket, t.Shutdown, s.paced(t.Send), receiver(t.Recv)
	return nil
}

func openPeer(s *socketRun) error {
	p, err := sp.NewPeer(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown, s.receive = p.Socket, p.Shutdown, receiver(p.Recv)
	s.send = func(ctx context.Context, body []byte) error { return p.Send(ctx, body) }
	if s.opts.all {
		s.send = s.paced(p.SendAll)
	}
	return nil
}

func authenticatedName(peer string) string {
	if p, err := friend.Of(new(identity.Identity)).ParsePeer(peer); err == nil {
		return p.Name
	}
	return peer
}

func messageOf(in sp.Inbound) Message {
	from := in.Remote.String()
	return Message{Body: in.Body, From: from, Node: in.Node, Peer: authenticatedName(in.Peer), Time: time.Now()}
}

func openPull(s *socketRun) error {
	surplus := make(chan struct{}, 1)
	p, err := sp.NewPuller(func(ctx context.Context, in sp.Inbound) {
		if s.intake.Take(messageOf(in)) {
			s.intake.Finish()
			return
		}
		// A message beyond --count must not count as handled, so block until the connection is closed.
		select {
		case surplus <- struct{}{}:
		default:
		}
		<-ctx.Done()
	}, s.cfg)
	if err != nil {
		return err
	}
	s.sock = p.Socket
	s.shutdown = func(ctx context.Context) error {
		// Close instead on other transports, where Shutdown would keep accepting messages until the peers pause.
		if !slices.ContainsFunc(s.addresses, address.isTCP) {
			return closeWithin(ctx, p.Socket)
		}
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		done := make(chan struct{})
		defer close(done)
		go func() { // exits when shutdown returns
			select {
			case <-surplus:
				cancel()
			case <-done:
			}
		}()
		return p.Shutdown(ctx)
	}
	return nil
}

func closeWithin(ctx context.Context, sock *sp.Socket) error {
	closed := make(chan error, 1)
	go func() { closed <- sock.Close() }() // exits when the handlers return
	select {
	case err := <-closed:
		return err
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func openRep(s *socketRun) error {
	handle, err := s.answering("request")
	if err != nil {
		return err
	}
	r, err := sp.NewReplier(handle, s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown = r.Socket, r.Shutdown
	return nil
}

func openRespondent(s *socketRun) error {
	handle, err := s.answering("survey")
	if err != nil {
		return err
	}
	r, err := sp.NewRespondent(handle, s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown = r.Socket, r.Shutdown
	return nil
}

func openSurveyor(s *socketRun) error {
	v, err := sp.NewSurveyor(s.cfg)
	if err != nil {
		return err
	}
	s.sock, s.shutdown = v.Socket, v.Shutdown
	s.ask = func(ctx context.Context, question []byte, answered func(Message) error) error {
		survey, err := v.Survey(ctx, question)
		if err != nil {
			return err
		}
		defer survey.Close()
		gotAnswer := false
		for a := range survey.Answers() {
			from := a.URL
			if a.Remote != nil {
				from = a.Remote.String()
			}
			if err := answered(Message{Body: a.Body, From: from, Node: a.Node, Peer: authenticatedName(a.Peer), Time: time.Now()}); err != nil {
				return err
			}
			gotAnswer = true
		}
		if errors.Is(ctx.Err(), context.Canceled) {
			return context.Cause(ctx) // interrupted, so no respondent counts as missing
		}
		// Report missing respondents now, because the surveys may repeat forever.
		s.noteMissing(survey.Missing())
		if !gotAnswer && ctx.Err() != nil {
			return context.Cause(ctx)
		}
		return nil
	}
	return nil
}
