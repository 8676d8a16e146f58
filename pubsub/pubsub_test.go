package pubsub_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/pubsub"
	"github.com/parley-mesh/parley/unicast"
)

func TestPublishSendsOneCopyPerNode(t *testing.T) {
	simulate(t, func(w *world) {
		publisher := w.node("publisher")
		var got recorder
		for i := range 10 {
			n := w.join(w.config(fmt.Sprint("n", i)), publisher)
			for j := range 100 {
				w.subscribe(n, []string{"orders.*", "*.new"}[j%2], got.handle)
			}
		}
		w.publish(publisher, "other", "")
		settle()
		before := allCalls(publisher.Mail)
		w.equal("nodes", w.publish(publisher, "orders.new", "").Nodes, 10)
		settle()
		w.equal("calls", allCalls(publisher.Mail)-before, 10)
		w.equal("handled", len(got.all()), 1000)
	})
}

func TestMuxHasTheSameGrammar(t *testing.T) {
	mux := unicast.NewMux()
	routes := map[string]string{"a.b.c": "a.b.c", "a.b.x": "a.b.*", "a.x.c": "a.*.c", "a.x.cd": "a.*.c*", "a.x.y.c": "a.*.*", "a.x": "a.*", "x.b": "*.b", "x": "*"}
	for _, p := range routes {
		err := mux.Func(p, func(context.Context, unicast.Message) ([]byte, error) { return []byte(p), nil })
		if err = errors.Join(err, pubsub.CheckPattern(p)); err != nil {
			t.Fatal(err)
		}
	}
	for topic, want := range routes {
		if got, err := mux.Handle(t.Context(), unicast.Message{Topic: topic}); string(got) != want {
			t.Errorf("%s went to %q, %v; want %q", topic, got, err, want)
		}
	}
	for p, advice := range map[string]string{"a.>": `"a.*"`, "a.+.c": `"a.*.c"`, "a/#": `"a/*"`, "a*b": "whole token", "$x": "reserved", "": "empty"} {
		if err := pubsub.CheckPattern(p); !strings.Contains(fmt.Sprint(err), advice) || pubsub.CheckTopic(p) == nil {
			t.Errorf("%q: got %v, want %s", p, err, advice)
		}
	}
}

func TestBodiesUpToTheLimitAndHeaders(t *testing.T) {
	simulate(t, func(w *world) {
		a := w.node("a")
		topic, body := strings.Repeat("t", 255), strings.Repeat("x", 1<<20)
		check := func(_ context.Context, m pubsub.Message) error {
			if m.From != "a" || m.Topic != topic || string(m.Body) != body || m.Headers.Get("trace") != "7" {
				return errors.New("the message was altered in transit")
			}
			return nil
		}
		b := w.node("b")
		w.subscribe(b, "*", check)
		w.subscribe(b, "*", check, pubsub.Group("g"))
		h, _ := codec.NewHeaders("trace", "7")
		r, err := a.Topics.Publish(codec.WithHeaders(w.Context(), h), topic, []byte(body), pubsub.Acked)
		w.must(err)
		w.equal("handled by", r.Handled, "[b b@g]")
		_, err = a.Topics.Publish(w.Context(), topic, []byte(body+"x"))
		w.equal("too large", errors.As(err, new(*codec.LimitError)), true)
	})
}

func TestSubscriberWithASmallerLimit(t *testing.T) {
	simulate(t, func(w *world) {
		a, cfg := w.node("a"), w.config("b")
		cfg.Mail.MaxMessage = 1000
		var got recorder
		s := w.subscribe(w.Start(cfg), "t", got.handle)
		for range 100 {
			w.publish(a, "t", strings.Repeat("x", 1000))
		}
		w.equal("failed", outcomes(w.publish(a, "t", strings.Repeat("x", 1001))), "map[b:NOT DELIVERED]")
		settle()
		w.equal("handled, missed", []any{len(got.all()), s.Missed()}, "[100 1]")
	})
}

func outcomes(r pubsub.Receipt) map[string]unicast.Outcome {
	all := make(map[string]unicast.Outcome)
	for name, err := range r.Failed {
		all[name] = err.(*unicast.Error).Outcome
	}
	return all
}

func TestReceiptReportsOutcomePerNode(t *testing.T) {
	simulate(t, func(w *world) {
		a := w.node("a")
		w.equal("nodes", w.publish(a, "t", "").Nodes, 0)
		_, err := a.Topics.Publish(w.Context(), "t", nil, pubsub.RequireSubscribers)
		w.equal("no subscribers", errors.Is(err, pubsub.ErrNoSubscribers), true)

		w.subscribe(a, "t", ignore)
		w.subscribe(a, "t", func(context.Context, pubsub.Message) error { return unicast.ErrBusy }, pubsub.Group("g"))
		w.subscribe(w.node("panics"), "t", func(context.Context, pubsub.Message) error { panic("oh") })
		w.subscribe(w.node("skips"), "t", func(context.Context, pubsub.Message) error { return pubsub.ErrSkip })
		w.subscribe(w.node("slow"), "t", new(recorder).after(time.Hour))
		w.subscribe(w.node("dead"), "t", ignore)
		w.Kill("dead")
		r, err := a.Topics.Publish(w.within(time.Second), "t", nil, pubsub.Acked)
		w.equal("incomplete", errors.Is(err, pubsub.ErrIncomplete), true)
		w.equal("receipt", []any{r.Nodes, r.Groups, r.Handled}, "[4 1 [a]]")
		w.equal("failed", outcomes(r), "map[@g:HANDLER FAILED dead:UNKNOWN panics:HANDLER FAILED slow:UNKNOWN]")
		w.Converge()
		w.equal("down", w.publish(a, "t", "").Down, "[dead]")
	})
}

func TestSlowSubscriberLosesItsOldestMessages(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 4 << 10
		a, b := w.node("a"), w.node("b")
		var quick, slow recorder
		told := 0
		w.subscribe(b, "t", quick.handle)
		s := w.subscribe(b, "t", slow.after(200*time.Millisecond), pubsub.OnLagged(func(n int) { told += n }))
		began := time.Now()
		for i := range 200 {
			w.publish(a, "t", fmt.Sprint(i))
			time.Sleep(time.Millisecond)
		}
		w.must(a.Topics.Flush(w.Context()))
		settle()
		w.equal("quick", len(quick.all()), 200)
		w.equal("delayed by no more than MaxLag", time.Since(began) < 3*time.Second, true)
		w.must(s.Drain(w.Context()))
		if got := slow.all(); told == 0 || len(got)+told != 200 || got[len(got)-1] != "199" || s.Missed() != uint64(told) {
			w.Errorf("the slow subscriber got %v and missed %d, want 200 in total with some missed and 199 last", got, told)
		}
	})
}

func TestGroupMessageGoesToOneFreeMember(t *testing.T) {
	simulate(t, func(w *world) {
		a, b, c := w.node("a"), w.node("b"), w.node("c")
		var stuck, late, other, plain recorder
		w.subscribe(b, "jobs.*", stuck.after(10*time.Second), pubsub.Group("workers"))
		w.subscribe(b, "jobs.*", other.handle, pubsub.Group("audit"))
		w.subscribe(b, "jobs.*", plain.handle)
		for i := range 20 {
			w.equal("groups", w.publish(a, "jobs.new", fmt.Sprint(i)).Groups, 2)
		}
		settle()
		w.subscribe(c, "*.new", late.after(time.Second), pubsub.Group("@workers"), pubsub.Parallel(2))
		w.subscribe(c, "*.new", late.after(time.Second), pubsub.Group("workers"))
		w.must(a.Topics.Flush(w.within(time.Minute)))
		w.equal("shares", []int{len(stuck.all()), len(late.all()), len(other.all()), len(plain.all())}, "[1 19 20 20]")
	})
}

// interrupted is a context that runs a test's hook in the middle of Publish, after the group's members were chosen. The
// hook runs on the second call of Deadline, which the Messenger makes.
type interrupted struct {
	context.Context
	calls     atomic.Int32
	meanwhile func()
}

func (c *interrupted) Deadline() (time.Time, bool) {
	if c.calls.Add(1) == 2 {
		c.meanwhile()
	}
	return c.Context.Deadline()
}

func TestMemberThatEntersDuringDispatchGetsTheMessage(t *testing.T) {
	simulate(t, func(w *world) {
		a, b, c := w.node("a"), w.node("b"), w.node("c")
		var stuck recorder
		w.subscribe(b, "t", stuck.after(time.Hour), pubsub.Group("g"))
		w.publish(a, "t", "occupies b")
		settle()
		var resumed time.Time
		ctx := &interrupted{Context: w.within(time.Minute), meanwhile: func() {
			w.subscribe(c, "t", ignore, pubsub.Group("g"))
			time.Sleep(3 * time.Second) // lets gossip about c settle, so that no later update refreshes the member list
			resumed = time.Now()
		}}
		r, err := a.Topics.Publish(ctx, "t", nil, pubsub.Acked)
		w.must(err)
		w.equal("handled by", r.Handled, "[c@g]")
		if waited := time.Since(resumed); waited > 100*time.Millisecond {
			t.Errorf("the message waited %v while c was free", waited)
		}
	})
}

func TestFullGroupQueueIsReported(t *testing.T) {
	simulate(t, func(w *world) {
		w.limits.QueueBytes = 1 << 10
		a := w.node("a")
		var got recorder
		s := w.subscribe(w.node("b"), "t", got.after(3*time.Second), pubsub.Group("g")) // slow enough to count as stalled
		dropped := 0
		for range 20 {
			if errors.Is(w.publish(a, "t", "").Failed["@g"], pubsub.ErrLagged) {
				dropped++
			}
		}
		w.must(a.Topics.Flush(w.Context()))
		w.publish(a, "t", "", pubsub.Acked)
		w.equal("some dropped, missed, handled", []any{dropped > 0, s.Missed(), len(got.all())}, []any{true, dropped, 21 - dropped})
	})
}

func TestKeptMessageReachesEachLaterSubscriptionOnce(t *testing.T) {
	simulate(t, func(w *world) {
		a, b := w.node("a"), w.node("b")
		var first, second, third recorder
		w.publish(a, "price.tea", "1", pubsub.Keep)
		w.publish(a, "price.tea", "2", pubsub.Keep)
		w.subscribe(b, "price.*", first.handle)
		w.publish(a, "price.tea", "3", pubsub.Keep)
		w.subscribe(b, "price.*", second.handle)
		w.publish(a, "price.tea", "", pubsub.Keep)
		w.subscribe(b, "*", third.handle)
		settle()
		w.equal("bodies", []any{first.all(), second.all(), len(third.all())}, "[[kept:2 3 ] [kept:3 ] 0]")
		for i := range pubsub.MaxKept + 1 {
			_, err := a.Topics.Publish(w.Context(), fmt.Sprint(i), []byte("x"), pubsub.Keep)
			w.equal("over the quota", errors.Is(err, pubsub.ErrQuota), i == pubsub.MaxKept)
		}
	})
}

func TestShutdownLosesNothingAccepted(t *testing.T) {
	simulate(t, func(w *world) {
		var a *parley.Node
		cfg := w.config("a")
		cfg.Handler = unicast.HandlerFunc(func(ctx context.Context, _ unicast.Message) ([]byte, error) {
			time.Sleep(time.Second)
			_, err := a.Topics.Publish(ctx, "t", []byte("late"))
			return nil, err
		})
		a = w.Start(cfg)
		b := w.node("b")
		var got recorder
		w.subscribe(b, "t", got.after(time.Second))
		go func() { _ = b.Mail.Send(w.Context(), "a", "work", nil) }()
		settle()
		w.publish(a, "t", "1")
		w.publish(a, "t", "2")
		w.Stop("a")
		w.Stop("b")
		w.equal("bodies", got.all(), "[1 2 late]")
		_, err := a.Topics.Publish(w.Context(), "t", nil)
		w.equal("closed", errors.Is(err, pubsub.ErrClosed), true)
	})
}

func TestPolicyLimitsPublishersAndSubscribers(t *testing.T) {
	simulate(t, func(w *world) {
		ca, err := pki.NewAuthority("parley", pki.AuthorityConfig{})
		w.must(err)
		secured := func(name string) *parley.Node {
			dir := filepath.Join(w.TempDir(), name)
			_, err := ca.Issue(dir, name, pki.Leaf{})
			w.must(err)
			w.must(os.WriteFile(filepath.Join(dir, "policy"), []byte("node:shop publish orders.*\nnode:bank subscribe orders.*\n"), 0o600))
			id, err := identity.Load(dir)
			w.must(err)
			keys, err := cluster.NewKeyring(make([]byte, 32))
			w.must(err)
			cfg := w.config(name)
			cfg.Cluster.Security = &cluster.Security{Identity: id, Keys: keys}
			return w.Start(cfg)
		}
		shop, bank, guest := secured("shop"), secured("bank"), secured("guest")
		var atBank, atGuest recorder
		w.publish(shop, "orders.old", "0", pubsub.Keep)
		for _, group := range []string{"", "g"} {
			w.subscribe(bank, "*", atBank.handle, pubsub.Group(group))
			w.subscribe(guest, "orders.*.eu", atGuest.handle, pubsub.Group(group))
		}
		w.subscribe(guest, "orders.old", atGuest.handle)
		settle()
		r := w.publish(shop, "orders.new.eu", "1", pubsub.Acked)
		w.equal("handled, denied", []any{r.Handled, r.Denied}, "[[bank bank@g] [guest]]")
		r, _ = guest.Topics.Publish(w.Context(), "orders.new", []byte("2"), pubsub.Acked)
		w.equal("failed", outcomes(r), "map[@g:NOT DELIVERED bank:NOT DELIVERED]")
		w.equal("forbidden", errors.Is(r.Failed["bank"], unicast.ErrForbidden), true)
		w.equal("bodies", []any{atBank.all(), atGuest.all()}, "[[kept:0 1 1] []]")
	})
}

func TestDrainHandlesWhatTheNodeHasJustPublished(t *testing.T) {
	simulate(t, func(w *world) {
		const messages = 100
		n := w.node("a")
		var got recorder
		w.subscribe(n, "t", got.handle)
		for range messages {
			w.publish(n, "t", "x")
		}
		w.must(n.Topics.Drain(w.within(time.Minute)))
		w.equal("handled", len(got.all()), messages)
	})
}

// allCalls returns the number of requests and pings that mail has sent, which covers both published messages and
// internal calls.
func allCalls(mail *unicast.Messenger) uint64 {
	s := mail.Stats()
	return s.Request.Sent + s.Ping.Sent
}
