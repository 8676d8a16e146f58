package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/unicast"
)

// unicastPeer is our own package unicast between two nodes of a real cluster: each
// in a process of its own, and all further nodes together in a third. Its handler
// borrows bodies, or owns them as handlers do that say nothing.
type unicastPeer struct{ own, secured bool }

// pairTopic is the topic of one pair of a sender and a receiver.
func pairTopic(i int) string { return fmt.Sprint("bench", i) }

// joinGossip is the time for each further node until the gossip about the joins has ebbed.
// All nodes share this machine's CPUs.
const joinGossip = 60 * time.Millisecond

type unicastNode struct {
	cluster *cluster.Node
	mail    *unicast.Messenger
}

// start starts a node that answers requests and counts pushes in the sink of their topic.
func (p unicastPeer) start(name, seed string, sinks ...*sink) (n unicastNode, err error) {
	cfg := cluster.Config{Name: name, Bind: "127.0.0.1:0", Logger: slog.New(slog.DiscardHandler)}
	if p.secured {
		if cfg.Security, err = cluster.LoadSecurity(identityDir(name)); err != nil {
			return n, err
		}
	}
	n.cluster, err = cluster.Start(cfg)
	if err != nil {
		return n, err
	}
	mux := unicast.NewMux()
	err = mux.RouteStream(pairTopic(0), streamSink{})
	for i, s := range sinks {
		err = errors.Join(err, mux.Route(pairTopic(i), p.handler(s)))
	}
	if err != nil {
		return n, err
	}
	n.mail, err = unicast.Listen(n.cluster, mux, unicast.Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil || seed == "" {
		return n, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), patience/2)
	defer cancel()
	for {
		_, err = n.cluster.Join(ctx, seed)
		if err == nil || ctx.Err() != nil { // on a busy machine one attempt may not do
			return n, err
		}
	}
}

func (p unicastPeer) handler(s *sink) unicast.Handler {
	h := unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) {
		if m.Kind == codec.KindPush {
			s.take(m.Body)
		}
		return m.Body, nil
	})
	if p.own {
		return h
	}
	return unicast.Borrow(h)
}

// streamSink reads streams to their end.
type streamSink struct{}

func (streamSink) HandleStream(ctx context.Context, s *unicast.Stream) error {
	for {
		if _, err := s.Recv(ctx); err == io.EOF {
			return nil
		} else if err != nil {
			return err
		}
	}
}

func furtherNode(i int) string { return fmt.Sprintf("node-%d", i) }

func (p unicastPeer) help(t task) (string, error) {
	seed := ""
	for i := range t.nodes - 2 {
		n, err := p.start(furtherNode(i), seed, new(sink))
		if err != nil {
			return "", err
		}
		if seed == "" {
			seed = n.cluster.Addr()
		}
	}
	return seed, nil
}

func (p unicastPeer) receive(t task, s *sink) (string, error) {
	n, err := p.start("receiver", t.helper, s)
	if err != nil {
		return "", err
	}
	return n.cluster.Addr(), nil
}

func (p unicastPeer) connect(t task) (sender, error) {
	n, err := p.start("sender", t.receiver)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	for nodes := range n.cluster.Providers(ctx, unicast.ServicePull) {
		if len(nodes) == t.nodes {
			time.Sleep(time.Duration(t.nodes-2) * joinGossip)
			return &unicastSender{unicastNode: n, to: "receiver", topic: pairTopic(0), kind: t.kind, others: t.nodes - 2}, nil
		}
	}
	return nil, fmt.Errorf("the %d nodes do not find each other", t.nodes)
}

type unicastSender struct {
	unicastNode
	to, topic   string
	kind        kind
	others, met int
	stream      *unicast.Stream // while there are streamed messages
}

func (s *unicastSender) caller() (roundTrip, error) {
	var reply []byte
	return func(body []byte) (_ []byte, err error) {
		reply, err = s.mail.RequestInto(context.Background(), s.to, s.topic, body, reply[:0])
		return reply, err
	}, nil
}

// meet talks to the next of the further nodes.
func (s *unicastSender) meet(body []byte) ([]byte, bool, error) {
	if s.met == s.others {
		return nil, false, nil
	}
	s.met++
	reply, err := s.mail.Request(context.Background(), furtherNode(s.met-1), s.topic, body)
	return reply, true, err
}

func (s *unicastSender) push(body []byte) (err error) {
	if s.kind == streamed {
		if s.stream == nil {
			if s.stream, err = s.mail.Stream(context.Background(), s.to, s.topic); err != nil {
				return err
			}
		}
		return s.stream.Send(context.Background(), body)
	}
	return s.mail.Push(context.Background(), s.to, s.topic, body)
}

// flush waits for the end of a stream, or until the pushes are written.
func (s *unicastSender) flush() error {
	if s.stream == nil {
		for s.mail.Stats().PushesQueued > 0 {
			time.Sleep(time.Millisecond)
		}
		return nil
	}
	defer func() { s.stream = nil }()
	return s.stream.CloseWrite(context.Background())
}

func (s *unicastSender) close() { s.mail.Close(); s.cluster.Close() }
