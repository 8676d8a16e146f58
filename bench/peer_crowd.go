package main

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"

	"github.com/parley-mesh/parley/unicast"
)

const crowd = 20 // pairs of a sender and a receiver

// crowdPeer is unicast from twenty nodes to one, or from one to twenty. The senders share one
// process and the receivers another. Each pair has as many requests outstanding as a single
// pair has. Pushes come from one goroutine, which changes the pair with every message.
type crowdPeer struct{ senders, receivers int }

func (p crowdPeer) receive(_ task, s *sink) (seed string, err error) {
	var total, finished atomic.Uint64
	sinks := make([]*sink, crowd)
	for i := range sinks {
		sinks[i] = &sink{done: func(count uint64) {
			total.Add(count - 1) // the last messages count as one
			if finished.Add(1)%crowd == 0 {
				s.done(total.Swap(0) + 1)
			}
		}}
	}
	for i := range p.receivers {
		n, err := unicastPeer{}.start(furtherNode(i), seed, sinks...)
		if err != nil {
			return "", err
		}
		if seed == "" {
			seed = n.cluster.Addr()
		}
	}
	return seed, nil
}

func (p crowdPeer) connect(t task) (_ sender, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), patience/2)
	defer cancel()
	s := new(crowdSender)
	var n unicastNode
	for i := range s.pairs {
		if i < p.senders {
			if n, err = (unicastPeer{}).start(fmt.Sprint("sender-", i), t.receiver); err != nil {
				return nil, err
			}
		}
		to := furtherNode(i % p.receivers)
		for nodes := range n.cluster.Providers(ctx, unicast.ServicePull) {
			if _, ok := nodes[to]; ok {
				break
			}
		}
		s.pairs[i] = &unicastSender{unicastNode: n, to: to, topic: pairTopic(i), kind: t.kind}
	}
	return s, ctx.Err()
}

type crowdSender struct {
	pairs  [crowd]*unicastSender
	pushed [crowd]uint64
	turn   int
}

func (s *crowdSender) next() int {
	s.turn = (s.turn + 1) % crowd
	return s.turn
}

func (s *crowdSender) caller() (roundTrip, error) { return s.pairs[s.next()].caller() }

func (s *crowdSender) push(body []byte) error {
	if body[0] == 0 {
		return s.pushTo(s.next(), body)
	}
	for i, n := range s.pushed {
		if err := s.pushTo(i, lastBody(len(body), n+1)); err != nil {
			return err
		}
	}
	clear(s.pushed[:])
	return nil
}

func (s *crowdSender) pushTo(pair int, body []byte) error {
	s.pushed[pair]++
	return s.pairs[pair].push(body)
}

func (s *crowdSender) flush() (err error) {
	for _, pair := range s.pairs {
		err = errors.Join(err, pair.flush())
	}
	return err
}

func (s *crowdSender) close() {
	for _, pair := range s.pairs {
		pair.close()
	}
}
