package main

import (
	"context"
	"time"

	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/sp"
)

// spPeer is our own package sp with its default Config, but for poll. It is used as
// callers use it who count allocations: replies are appended to memory used again.
type spPeer struct {
	poll     time.Duration
	identity *identity.Identity // nil: connections are open
}

func (p spPeer) config() sp.Config { return sp.Config{Poll: p.poll, Identity: p.identity} }

func (p spPeer) listenURL() string {
	if p.identity != nil {
		return "tls+tcp://127.0.0.1:0"
	}
	return "tcp://127.0.0.1:0"
}

func (p spPeer) receive(t task, s *sink) (string, error) {
	if t.kind == oneWay {
		l, err := sp.ListenPuller(p.listenURL(), func(_ context.Context, in sp.Inbound) { s.take(in.Body) }, p.config())
		if err != nil {
			return "", err
		}
		return l.URL(), nil
	}
	l, err := sp.ListenReplier(p.listenURL(), func(_ context.Context, in sp.Inbound) []byte { return in.Body }, p.config())
	if err != nil {
		return "", err
	}
	return l.URL(), nil
}

func (p spPeer) connect(t task) (sender, error) {
	ctx := context.Background()
	if t.kind == oneWay {
		push, err := sp.DialPushConn(ctx, t.receiver, p.config())
		return spPusher{push}, err
	}
	req, err := sp.DialRequestConn(ctx, t.receiver, p.config())
	return spRequester{req}, err
}

type spRequester struct{ *sp.RequestConn }

func (r spRequester) caller() (roundTrip, error) {
	x := &sp.Exchange{}
	return func(body []byte) ([]byte, error) {
		x.Body, x.Reply = body, x.Reply[:0]
		err := r.Do(context.Background(), x)
		return x.Reply, err
	}, nil
}

func (r spRequester) push([]byte) error { return errNotHere }
func (r spRequester) flush() error      { return errNotHere }
func (r spRequester) close()            { r.Close() }

type spPusher struct{ *sp.PushConn }

func (p spPusher) caller() (roundTrip, error) { return nil, errNotHere }
func (p spPusher) push(body []byte) error     { return p.Send(context.Background(), body) }
func (p spPusher) flush() error               { return p.Drain(context.Background()) }
func (p spPusher) close()                     { p.Close() }

func (p spPeer) publish(task) (string, publisher, error) {
	pub, err := sp.NewPublisher(p.config())
	if err != nil {
		return "", nil, err
	}
	addr, err := pub.Listen("tcp://127.0.0.1:0")
	return addr, spPublisher{pub}, err
}

type spPublisher struct{ *sp.Publisher }

func (p spPublisher) publish(body []byte) error { return p.Send(body) }
func (spPublisher) flush() error                { return nil }

func (p spPeer) subscribe(t task, takers []*taker) error {
	ctx := context.Background()
	for _, k := range takers {
		sub, err := sp.NewSubscriber(p.config())
		if err != nil {
			return err
		}
		sub.Subscribe("")
		if err := sub.Dial(t.receiver); err != nil {
			return err
		}
		go func() {
			for {
				m, err := sub.Recv(ctx)
				if err != nil {
					return
				}
				k.take(m.Body)
			}
		}()
	}
	return nil
}

// spRoles is spPeer with the roles that may have any number of connections, and have one.
type spRoles struct{ spPeer }

func (p spRoles) connect(t task) (sender, error) {
	if t.kind == oneWay {
		push, err := sp.NewPusher(p.config())
		if err != nil {
			return nil, err
		}
		return spRolePusher{push}, connectAll(push.Socket, t.receiver)
	}
	req, err := sp.NewRequester(p.config())
	if err != nil {
		return nil, err
	}
	return spRoleRequester{req}, connectAll(req.Socket, t.receiver)
}

func connectAll(s *sp.Socket, url string) error {
	if err := s.Dial(url); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience/2)
	defer cancel()
	return s.WaitConnected(ctx, 1)
}

type spRoleRequester struct{ *sp.Requester }

func (r spRoleRequester) caller() (roundTrip, error) {
	x := &sp.Exchange{}
	return func(body []byte) ([]byte, error) {
		x.Body, x.Reply = body, x.Reply[:0]
		err := r.Do(context.Background(), x)
		return x.Reply, err
	}, nil
}

func (r spRoleRequester) push([]byte) error { return errNotHere }
func (r spRoleRequester) flush() error      { return errNotHere }
func (r spRoleRequester) close()            { r.Close() }

type spRolePusher struct{ *sp.Pusher }

func (p spRolePusher) caller() (roundTrip, error) { return nil, errNotHere }
func (p spRolePusher) push(body []byte) error     { return p.Send(context.Background(), body) }
func (p spRolePusher) flush() error               { return p.Drain(context.Background()) }
func (p spRolePusher) close()                     { p.Close() }
