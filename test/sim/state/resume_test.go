//go:build integration

package state

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/auth/gate"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// recorder is a node that accepts data through every messaging API and records it.
type recorder struct {
	node
	mu   sync.Mutex
	seen map[string]bool
}

func (k *recorder) record(text string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.seen[text] = true
}

func (k *recorder) recordLines(r io.Reader) {
	for lines := bufio.NewScanner(r); lines.Scan(); {
		k.record(lines.Text())
	}
}

// received returns the recorded messages that start with word, as sent by sendOnAllPaths.
func (k *recorder) received(word string) []string {
	for key := range k.all() {
		k.record(key)
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(k.seen)), func(text string) bool { return !strings.HasPrefix(text, word) })
}

func (w *world) startRecorder(name string) *recorder {
	k := &recorder{seen: make(map[string]bool)}
	mux := parley.NewMux()
	must(w.t, mux.Func("news", func(_ context.Context, m unicast.Message) ([]byte, error) {
		k.record(string(m.Body))
		return nil, nil
	}))
	must(w.t, mux.RouteStream("news", unicast.StreamHandlerFunc(func(ctx context.Context, s *unicast.Stream) error {
		k.recordLines(s.Reader(ctx))
		return nil
	})))
	cfg := parley.Config{Name: name, Handler: mux, DataDir: filepath.Join(w.dir, name), Logger: slog.New(slog.NewTextHandler(w.log, nil))}
	cfg.Cluster.Security = w.security(name)
	k.Node = w.Start(cfg)
	must(w.t, k.Enter("@"+name))

	var err error
	k.flags, err = parley.ShareMap[string](k.Node, "flags")
	must(w.t, err)
	_, err = parley.Subscribe(k.Node, name, func(_ context.Context, _ parley.Published, text string) error {
		k.record(text)
		return nil
	})
	must(w.t, err)
	puller, err := sp.NewPuller(func(_ context.Context, in sp.Inbound) { k.record(string(in.Body)) }, w.SP(name, sp.Config{Logger: cfg.Logger}))
	must(w.t, err)
	w.t.Cleanup(func() { _ = puller.Close() })
	_, err = puller.Offer(k.Cluster, name)
	must(w.t, err)
	listener, err := k.Listen("news")
	must(w.t, err)
	go func() {
		if conn, err := listener.Accept(); err == nil {
			defer conn.Close()
			k.recordLines(conn)
		}
	}()
	return k
}

// session holds the open connections from one recorder to another.
type session struct {
	from, to *recorder
	stream   *unicast.Stream
	conn     net.Conn
	pusher   *sp.Pusher
}

func (w *world) connect(from, to *recorder) *session {
	l := &session{from: from, to: to}
	var err error
	l.stream, err = from.Mail.Stream(w.t.Context(), to.Name(), "news")
	must(w.t, err)
	l.conn, err = from.Dial(w.t.Context(), to.Name(), "news")
	must(w.t, err)
	l.pusher, err = sp.NewPusher(w.SP(from.Name(), sp.Config{Logger: slog.New(slog.DiscardHandler)}))
	must(w.t, err)
	w.t.Cleanup(func() { _ = l.pusher.Close() })
	must(w.t, l.pusher.Follow(from.Cluster, to.Name()))
	for _, word := range []string{"cold ", "warm "} {
		l.sendOnAllPaths(w.t.Context(), word+from.Name())
		w.within(20*time.Second, "all paths work", func() bool { return len(to.received(word+from.Name())) == pathCount })
	}
	return l
}

// pathCount is the number of messages that sendOnAllPaths sends.
const pathCount = 12

// sendOnAllPaths sends one message through each messaging API. It ignores errors, because the tests check what arrives.
func (l *session) sendOnAllPaths(ctx context.Context, word string) {
	n, to := l.from, l.to.Name()
	by := func(path string) []byte { return []byte(word + " by " + path) }
	go n.Mail.Send(ctx, to, "news", by("send"))
	go n.Mail.Push(ctx, to, "news", by("push"))
	go n.Mail.Send(ctx, "@"+to, "news", by("job"))
	go n.Outbox.Put(ctx, to, "news", by("outbox"), outbox.Options{})
	go n.Outbox.Put(ctx, "@"+to, "news", by("stored job"), outbox.Options{})
	go parley.Publish(ctx, n.Node, to, string(by("topic")))
	go n.Broadcast.Reliable(ctx, "news", by("broadcast"))
	go n.Broadcast.BestEffort("news", by("gossip"))
	go n.flags.Set(string(by("map")), "set")
	go l.stream.Send(ctx, by("stream\n"))
	go l.conn.Write(by("connection\n"))
	go l.pusher.Send(ctx, by("socket"))
}

// wake makes the laptop miss a revocation list, and pauses its gate as a suspend would. The only node with the list is
// behind a high-latency link.
func (w *world) wake(laptop *recorder, server *parley.Node, list string) {
	_, err := friend.Of(server.Cluster.Identity()).AcceptPublished(w.sign(list))
	must(w.t, err)
	must(w.t, server.Cluster.ReloadIdentity())
	w.SetLink(laptop.Name(), server.Name(), parleytest.Link{RoundTrip: 300 * time.Millisecond})
	access.GateOf(laptop.Cluster.Identity()).Pause()
}

func TestResumedNodePausesAllTraffic(t *testing.T) {
	for _, leaf := range []bool{false, true} {
		for revoked, want := range map[string]int{"peer": 0, "another": pathCount} {
			t.Run(fmt.Sprintf("leaf=%v/revoked=%s", leaf, revoked), func(t *testing.T) {
				simulate(t, func(t *testing.T, w *world) {
					w.secure("")
					server, peer := w.bare("server"), w.startRecorder("peer")
					w.SetDialable("laptop", !leaf)
					laptop := w.startRecorder("laptop")
					w.Converge()
					out, in := w.connect(laptop, peer), w.connect(peer, laptop)

					w.wake(laptop, server, "node:"+revoked)
					out.sendOnAllPaths(t.Context(), "secret")
					in.sendOnAllPaths(t.Context(), "order")
					time.Sleep(20 * time.Second)
					if given, taken := peer.received("secret"), laptop.received("order"); len(given) != want || len(taken) != want {
						t.Errorf("the laptop delivered %q and accepted %q, want all messages unless the peer is revoked, and otherwise none", given, taken)
					}
				})
			})
		}
	}
}

func TestPausedCallsHonourTheirDeadlines(t *testing.T) {
	simulate(t, func(t *testing.T, w *world) {
		w.secure("")
		server, peer, laptop := w.bare("server"), w.startRecorder("peer"), w.startRecorder("laptop")
		w.Converge()
		out, in := w.connect(laptop, peer), w.connect(peer, laptop)
		w.wake(laptop, server, "node:another")
		const brief = 20 * time.Millisecond
		begun := time.Now()

		must(t, laptop.Mail.Send(w.timeout(brief), "laptop", "news", nil))
		_, opening := laptop.Mail.Stream(w.timeout(brief), "peer", "news")
		for _, err := range []error{laptop.Mail.Send(w.timeout(brief), "peer", "news", nil), opening} {
			failure, _ := errors.AsType[*unicast.Error](err)
			if !errors.Is(err, gate.ErrPaused) || !errors.Is(err, context.DeadlineExceeded) || failure.Outcome != unicast.NotDelivered {
				t.Errorf("a call returned %v, want ErrPaused, DeadlineExceeded and NotDelivered", err)
			}
		}
		if _, err := laptop.Dial(w.timeout(brief), "peer", "news"); !errors.Is(err, gate.ErrPaused) {
			t.Errorf("Dial returned %v, want ErrPaused", err)
		}
		must(t, out.conn.SetWriteDeadline(time.Now().Add(brief)))
		if n, err := out.conn.Write([]byte("late")); n > 0 || !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("Write returned %d, %v, want 0 and ErrDeadlineExceeded", n, err)
		}

		must(t, out.conn.SetWriteDeadline(time.Time{}))
		out.sendOnAllPaths(t.Context(), "last")
		in.sendOnAllPaths(t.Context(), "last")
		time.Sleep(brief)
		_ = out.pusher.Close()
		_ = laptop.Close()
		if took := time.Since(begun); took > 20*brief {
			t.Errorf("the calls and Close took %v, want them to return promptly", took)
		}
	})
}
