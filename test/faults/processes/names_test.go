//go:build integration && unix

package processes

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/preset"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
)

// settleTime is how soon a follower must react to a gossip update.
const settleTime = 2 * time.Second

// A follower is a node in this process that sends requests to provider processes and records how they were handled.
type follower struct {
	t       *testing.T
	cluster string
	node    *parley.Node
	work    *sp.Requester

	mu        sync.Mutex
	done      map[string]int       // times handled, by request ID
	withdrawn map[string]time.Time // by provider
	late      []string             // requests that reached a provider long after it withdrew
}

func newFollower(t *testing.T) *follower {
	log := slog.New(slog.DiscardHandler)
	w := &follower{
		t: t, cluster: fmt.Sprintf("names-%d-%d", os.Getpid(), time.Now().UnixNano()),
		done: make(map[string]int), withdrawn: make(map[string]time.Time),
	}
	cfg := parley.Config{
		Name: "asker", Bind: "127.0.0.1:0", Logger: log,
		Cluster: cluster.Config{Cluster: w.cluster, Profile: cluster.Local},
	}
	preset.Agent(&cfg)
	var err error
	w.node, err = parley.Start(cfg)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = w.node.Close() })
	if err := w.node.Join(t.Context()); err != nil {
		t.Fatal(err)
	}
	w.work, err = sp.FollowRequester(w.node.Cluster, "work", sp.Config{Logger: log})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = w.work.Close() })
	return w
}

func (w *follower) withdrew(name string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.withdrawn[name] = time.Now()
}

func (w *follower) did(name, id string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.done[id]++
	if since, ok := w.withdrawn[name]; ok && testwait.Timed() && time.Since(since) > settleTime {
		w.late = append(w.late, id+" by "+name)
	}
}

func (w *follower) handled(id string) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.done[id]
}

// waitConnected waits until the requester is connected to exactly these providers.
func (w *follower) waitConnected(want ...string) {
	w.t.Helper()
	testwait.For(w.t, fmt.Sprint("the requester is connected to ", want), func() bool {
		var have []string
		for _, p := range w.work.Peers() {
			if p.Connected {
				have = append(have, p.Node)
			}
		}
		slices.Sort(have)
		return slices.Equal(have, want)
	})
}

// waitDropped waits until gossip reports name with status want, and checks that the requester drops it soon
// afterwards.
func (w *follower) waitDropped(name string, want cluster.Status) {
	w.t.Helper()
	testwait.For(w.t, fmt.Sprint(name, " is ", want), func() bool {
		m, ok := w.node.Cluster.Member(name)
		return ok && m.Status == want
	})
	told := time.Now()
	testwait.For(w.t, name+" is dropped", func() bool {
		return !slices.ContainsFunc(w.work.Peers(), func(p sp.PeerInfo) bool { return p.Node == name })
	})
	if testwait.Timed() && time.Since(told) > settleTime {
		w.t.Errorf("%s was %s, but the requester took more than %v to drop it", name, want, settleTime)
	}
	w.t.Logf("%s was dropped %v after gossip reported it as %s", name, time.Since(told).Round(time.Millisecond), want)
}

// load sends requests until stop is called. It checks that no idempotent request fails, that every reply matches its
// request, and that no other request is handled twice.
func (w *follower) load(floor int) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	var mu sync.Mutex
	asked, unknown, failed := 0, 0, 0
	var once []string
	for g := range 4 {
		idempotent := g%2 == 0
		wg.Go(func() {
			for i := 0; ctx.Err() == nil; i++ {
				id := fmt.Sprintf("%d-%d", g, i)
				var opts []sp.RequestOption
				if idempotent {
					opts = append(opts, sp.Resend(100))
				}
				one, done := context.WithTimeout(context.Background(), testwait.Limit)
				reply, err := w.work.Request(one, []byte(id), opts...)
				done()
				mu.Lock()
				asked++
				switch {
				case err == nil && len(reply) < len(id), err == nil && string(reply[:len(id)]) != id:
					w.t.Errorf("request %s got the mismatched reply %q", id, reply)
				case err == nil:
				case idempotent:
					failed++
					w.t.Errorf("an idempotent request was lost: %v", err)
				case errors.Is(err, sp.ErrConnectionLost):
					unknown++
				default:
					w.t.Errorf("%s: %v", id, err)
				}
				if !idempotent {
					once = append(once, id)
				}
				mu.Unlock()
				if failed > 3 {
					return
				}
				time.Sleep(time.Millisecond) // leaves CPU time for other tests
			}
		})
	}
	return func() {
		w.t.Helper()
		cancel()
		wg.Wait()
		for _, id := range once {
			if n := w.handled(id); n > 1 {
				w.t.Errorf("%s was handled %d times, want at most once", id, n)
			}
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		if len(w.late) > 0 {
			w.t.Errorf("%d requests reached a provider that had withdrawn %v before: %v", len(w.late), settleTime, w.late[:min(3, len(w.late))])
		}
		if asked < floor {
			w.t.Errorf("got %d requests, want at least %d", asked, floor)
		}
		w.t.Logf("%d requests, %d of unknown outcome, %d sent again", asked, unknown, w.work.Stats().Resent)
	}
}

// Under load, providers are killed, suspended, restarted on other ports, and leave.
func TestRequesterFollowsFailingProviders(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	w := newFollower(t)
	a, b, c := w.start("a"), w.start("b"), w.start("c")
	w.waitConnected("a", "b", "c")
	stop := w.load(50)

	b.Kill()
	w.waitDropped("b", cluster.Failed)
	w.waitConnected("a", "c")

	b = w.start("b") // on other ports
	w.waitConnected("a", "b", "c")

	c.EndOfInput()
	c.Wait()
	w.waitDropped("c", cluster.Left)
	w.waitConnected("a", "b")

	// A suspended process keeps its connections open but never replies.
	a.Signal(syscall.SIGSTOP)
	w.waitDropped("a", cluster.Failed)
	w.waitConnected("b")
	a.Signal(syscall.SIGCONT)
	w.waitConnected("a", "b")

	// Restart before gossip detects the failure.
	b.Kill()
	b = w.start("b")
	w.waitConnected("a", "b")

	// This provider withdraws but would still reply.
	c = w.start("c")
	w.waitConnected("a", "b", "c")
	c.Signal(syscall.SIGUSR1)
	w.waitConnected("a", "b")

	// While there is no provider, requests wait.
	a.Kill()
	b.Kill()
	w.waitDropped("a", cluster.Failed)
	w.waitDropped("b", cluster.Failed)
	w.start("d")
	w.waitConnected("d")
	stop()
}
