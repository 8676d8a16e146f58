package main

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"sync"
	"time"

	"github.com/parley-mesh/parley/bench/internal/figures"
)

const bodySize = 100

// tally records the calls and deliveries of one schedule. It is safe for concurrent use.
type tally struct {
	schedule
	nodes int
	id    [8]byte // the prefix of each body, which excludes late messages of earlier schedules

	mu         sync.Mutex
	messages   []message
	millis     figures.Series // the latency of each delivery
	duplicates int
	refused    int
	firstError error
}

type message struct {
	calledAt   time.Time
	received   []bool // by node
	deliveries int
	returned   bool
	refused    bool
}

func newTally(s schedule, nodes int) *tally {
	t := &tally{schedule: s, nodes: nodes, messages: make([]message, s.count)}
	_, _ = rand.Read(t.id[:]) // never fails
	for i := range t.messages {
		t.messages[i].received = make([]bool, nodes)
	}
	return t
}

// call records the start of a call, and returns the body to send. The body is random, because gossip is compressed.
func (t *tally) call(index int, now time.Time) []byte {
	body := make([]byte, bodySize)
	_, _ = rand.Read(body) // never fails
	copy(body, t.id[:])
	binary.BigEndian.PutUint32(body[len(t.id):], uint32(index))
	t.mu.Lock()
	defer t.mu.Unlock()
	t.messages[index].calledAt = now
	return body
}

func (t *tally) returned(index int, err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.messages[index].returned = true
	if err == nil {
		return
	}
	t.messages[index].refused = true
	t.refused++
	if t.firstError == nil {
		t.firstError = err
	}
}

func (t *tally) receive(node int, body []byte, now time.Time) {
	if len(body) != bodySize || !bytes.HasPrefix(body, t.id[:]) {
		return
	}
	index := int(binary.BigEndian.Uint32(body[len(t.id):]))
	if node == t.sender(index) {
		return // Serf also delivers an event to its sender
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	m := &t.messages[index]
	if m.received[node] {
		t.duplicates++
		return
	}
	m.received[node] = true
	m.deliveries++
	t.millis = append(t.millis, now.Sub(m.calledAt).Seconds()*1000)
}

// complete reports whether all calls have returned, and every accepted message has reached all other nodes.
func (t *tally) complete() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, m := range t.messages {
		if !m.returned || !m.refused && m.deliveries < t.nodes-1 {
			return false
		}
	}
	return true
}

// outcome summarizes the tally. traffic is the number of bytes that the broadcasts have caused.
func (t *tally) outcome(traffic float64) outcome {
	t.mu.Lock()
	defer t.mu.Unlock()
	o := outcome{
		delivered:  float64(len(t.millis)) / float64(t.count*(t.nodes-1)),
		refused:    float64(t.refused) / float64(t.count),
		duplicates: t.duplicates,
		firstError: t.firstError,
	}
	if len(t.millis) > 0 {
		o.median, o.p99, o.bytes = t.millis.Median(), t.millis.Percentile(99), traffic/float64(len(t.millis))
	}
	return o
}
