//go:build integration

package broadcast

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/broadcast"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/test/tools/harness"
)

const (
	ms       = time.Millisecond
	bodySize = 100

	// settleTime outlasts the state exchanges that follow a change of the membership.
	settleTime = 25 * time.Second
)

// world is a cluster that records its best-effort broadcasts. Each body starts with the number of its message.
type world struct {
	*parleytest.Cluster
	t         *testing.T
	isSecured bool
	log       harness.Buffer

	mu       sync.Mutex
	sent     []sentMessage                       // by number
	refused  int                                 // messages that got ErrGossipBusy
	received map[string]map[uint64]time.Duration // the latencies, by receiver and number
	lagged   map[string]int                      // the sum of the calls of OnLagged, by receiver
}

type sentMessage struct {
	from       string
	at         time.Time
	isAccepted bool
}

// simulate runs a test in a secured cluster.
func simulate(t *testing.T, test func(*testing.T, *world)) {
	synctest.Test(t, func(t *testing.T) { test(t, newWorld(t, true)) })
}

func newWorld(t *testing.T, isSecured bool) *world {
	w := &world{t: t, isSecured: isSecured, received: make(map[string]map[uint64]time.Duration), lagged: make(map[string]int)}
	if isSecured {
		w.Cluster = parleytest.NewSecured(t)
	} else {
		w.Cluster = parleytest.New(t)
	}
	return w
}

func (w *world) logger() *slog.Logger {
	return slog.New(slog.NewTextHandler(&w.log, &slog.HandlerOptions{Level: slog.LevelWarn}))
}

// warnings returns the log lines that contain text.
func (w *world) warnings(text string) []string {
	return slices.DeleteFunc(strings.Split(w.log.String(), "\n"), func(line string) bool {
		return line == "" || !strings.Contains(line, text)
	})
}

// handler records the messages of a node, and checks the guarantees that hold for every delivery.
func (w *world) handler(name string) broadcast.HandlerFunc {
	w.mu.Lock()
	defer w.mu.Unlock()
	latencies := make(map[uint64]time.Duration)
	w.received[name] = latencies
	return func(_ context.Context, m broadcast.Message) error {
		w.mu.Lock()
		defer w.mu.Unlock()
		number := binary.BigEndian.Uint64(m.Body)
		if _, isRepeat := latencies[number]; isRepeat {
			w.t.Errorf("%s handled message %d twice", name, number)
		}
		if from := w.sent[number].from; m.From != from || m.Reliable || m.Proven != w.isSecured || m.Topic != "news" {
			w.t.Errorf("%s got %+v, want a best-effort message from %s", name, m, from)
		}
		latencies[number] = time.Since(w.sent[number].at)
		return nil
	}
}

func (w *world) broadcastConfig(name string) broadcast.Config {
	return broadcast.Config{Logger: w.logger(), OnLagged: func(missed int) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.lagged[name] += missed
	}}
}

func (w *world) laggedAt(name string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.lagged[name]
}

// wantCounted checks that each node was told of exactly the messages that it lacks, and returns their total.
func (w *world) wantCounted(nodes ...*parley.Node) (total int) {
	w.t.Helper()
	for _, n := range nodes {
		_, missing := w.tally(n.Name())
		if told, counted := w.laggedAt(n.Name()), n.Broadcast.Stats().Dropped; told != missing || int(counted) != missing {
			w.t.Errorf("%s lacks %d messages, but has counted %d and was told of %d", n.Name(), missing, counted, told)
		}
		total += missing
	}
	return total
}

func (w *world) start(name string, changes ...func(*parley.Config)) *parley.Node {
	cfg := parley.Config{Name: name, BroadcastHandler: w.handler(name), Broadcast: w.broadcastConfig(name), Logger: w.logger()}
	for _, change := range changes {
		change(&cfg)
	}
	return w.Start(cfg)
}

// members starts the nodes node0, node1 and so on, and waits until the cluster is idle.
func (w *world) members(count int, changes ...func(*parley.Config)) (nodes []*parley.Node) {
	for i := range count {
		nodes = append(nodes, w.start(fmt.Sprint("node", i), changes...))
	}
	w.Converge()
	time.Sleep(settleTime)
	return nodes
}

func (w *world) leaf(name string) *parley.Node {
	n := w.start(name, func(cfg *parley.Config) { cfg.Cluster.Leaf = cluster.LeafAlways })
	w.Converge()
	return n
}

// send broadcasts one message, and reports whether it was accepted.
func (w *world) send(from *parley.Node) bool { return w.sendWith(from.Name(), from.Broadcast) }

func (w *world) sendWith(name string, b *broadcast.Broadcaster) bool {
	w.mu.Lock()
	number := len(w.sent)
	w.sent = append(w.sent, sentMessage{from: name, at: time.Now()})
	w.mu.Unlock()
	body := make([]byte, bodySize)
	binary.BigEndian.PutUint64(body, uint64(number))
	err := b.BestEffort("news", body)
	if _, isBusy := errors.AsType[*cluster.GossipBusyError](err); err != nil && !isBusy {
		w.t.Errorf("%s: %v", name, err)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.sent[number].isAccepted = err == nil
	if err != nil {
		w.refused++
	}
	return err == nil
}

func (w *world) burst(from *parley.Node, count int) {
	for range count {
		w.send(from)
	}
}

// offer sends at a fixed rate per second, rotating through the senders.
func (w *world) offer(rate int, length time.Duration, senders ...*parley.Node) {
	for i := range int(length.Seconds() * float64(rate)) {
		w.send(senders[i%len(senders)])
		time.Sleep(time.Second / time.Duration(rate))
	}
}

// tally returns the sorted latencies at the named nodes, and the number of accepted messages that they lack.
func (w *world) tally(receivers ...string) (latencies []time.Duration, missing int) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, name := range receivers {
		for number, m := range w.sent {
			latency, ok := w.received[name][uint64(number)]
			switch {
			case ok && (!m.isAccepted || m.from == name):
				w.t.Errorf("%s got message %d, which was refused or is its own", name, number)
			case ok:
				latencies = append(latencies, latency)
			case m.isAccepted && m.from != name:
				missing++
			}
		}
	}
	slices.Sort(latencies)
	return latencies, missing
}

// wantDelivered waits for limit, and checks that the nodes got every accepted message within that time of its sending.
func (w *world) wantDelivered(limit time.Duration, receivers ...string) (latencies []time.Duration) {
	w.t.Helper()
	time.Sleep(limit)
	latencies, missing := w.tally(receivers...)
	if missing > 0 || len(latencies) == 0 {
		w.t.Fatalf("got %d deliveries, and %d are missing; warnings: %q", len(latencies), missing, w.warnings(""))
	}
	if slowest := latencies[len(latencies)-1]; slowest > limit {
		w.t.Errorf("the slowest delivery took %v, want at most %v", slowest, limit)
	}
	return latencies
}

func (w *world) wantNoRefusal() {
	w.t.Helper()
	if w.refused > 0 {
		w.t.Errorf("%d of %d messages were refused, want none", w.refused, len(w.sent))
	}
}

func names(nodes ...*parley.Node) (all []string) {
	for _, n := range nodes {
		all = append(all, n.Name())
	}
	return all
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
