package sp

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"testing"
	"time"
)

// newRotation returns a rotation of connections with the given round-trip times.
func newRotation(by Balance, limit int, rtt ...time.Duration) (*rotation, []*member) {
	t := &rotation{s: &Socket{closing: make(chan struct{})}, by: by, limit: limit}
	var members []*member
	for _, d := range rtt {
		m := &member{l: &link{}, rtt: d, measured: time.Now().Add(time.Hour)}
		members = append(members, m)
		t.add(m)
	}
	return t, members
}

func take(t *testing.T, r *rotation, members []*member, cost int) int {
	t.Helper()
	m, err := r.take(t.Context(), time.Time{}, cost, new(uint64))
	if err != nil {
		t.Fatal(err)
	}
	return slices.Index(members, m)
}

const ms = time.Millisecond

func TestBalance(t *testing.T) {
	for _, c := range []struct {
		what  string
		by    Balance
		limit int
		rtt   []time.Duration
		takes int
		give  int // the member that finishes each request immediately, or -1
		want  []int
	}{
		{"round-robin", RoundRobin, 100, []time.Duration{3 * ms, ms, 2 * ms}, 30, -1, []int{10, 10, 10}},
		{"round-robin up to the limit", RoundRobin, 4, []time.Duration{0, 0, 0}, 12, -1, []int{4, 4, 4}},
		{"round-robin ignores speed", RoundRobin, 100, []time.Duration{0, 0}, 20, 0, []int{10, 10}},
		{"to the least loaded", LeastInFlight, 100, []time.Duration{0, 0, 0}, 30, -1, []int{10, 10, 10}},
		{"to the quick one", LeastInFlight, 100, []time.Duration{0, 0}, 20, 0, []int{19, 1}},
		{"to the nearest", Nearest, 100, []time.Duration{9 * ms, ms, 9 * ms}, 30, -1, []int{0, 30, 0}},
		{"to the nearest with capacity", Nearest, 10, []time.Duration{9 * ms, ms, 5 * ms}, 25, -1, []int{5, 10, 10}},
		{"round-robin among the nearest", Nearest, 100, []time.Duration{9 * ms, 8 * ms, 80 * ms}, 30, -1, []int{15, 15, 0}},
		{"all are near on one host", Nearest, 100, []time.Duration{30_000, 90_000, 150_000}, 30, -1, []int{10, 10, 10}},
		{"some RTTs unknown", Nearest, 10, []time.Duration{0, 2 * ms, 0}, 26, -1, []int{8, 10, 8}},
		{"all RTTs unknown", Nearest, 100, []time.Duration{0, 0, 0}, 30, -1, []int{10, 10, 10}},
	} {
		t.Run(c.what, func(t *testing.T) {
			r, members := newRotation(c.by, c.limit, c.rtt...)
			got := make([]int, len(members))
			for range c.takes {
				i := take(t, r, members, 1)
				got[i]++
				if i == c.give {
					r.unload(members[i], 1)
				}
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("requests per member = %v, want %v", got, c.want)
			}
		})
	}
}

// A message that does not fit waits, and so do later ones. An idle connection accepts a message of any size.
func TestRotationWaits(t *testing.T) {
	r, members := newRotation(LeastInFlight, 10, 0, 0)
	if take(t, r, members, 100) == take(t, r, members, 8) {
		t.Fatal("both messages went to the same connection")
	}
	got := make(chan string, 4)
	queue := func(name string, cost int) {
		r.mu.Lock()
		n := len(r.waiters)
		r.mu.Unlock()
		go func() {
			if _, err := r.take(t.Context(), time.Time{}, cost, new(uint64)); err != nil {
				name = err.Error()
			}
			got <- name
		}()
		for waits := false; !waits; {
			r.mu.Lock()
			waits = len(r.waiters) > n
			r.mu.Unlock()
		}
	}
	queue("large", 5)
	queue("small", 1) // would fit
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(errors.New("enough"))
	if _, err := r.take(ctx, time.Time{}, 1, new(uint64)); err == nil || !errors.Is(err, context.Canceled) {
		t.Fatal(err)
	}
	if _, err := r.take(t.Context(), time.Now(), 1, new(uint64)); !errors.Is(err, context.DeadlineExceeded) {
		t.Fatal(err)
	}
	r.hold()
	r.unload(members[1], 8)
	select {
	case name := <-got:
		t.Fatalf("%s proceeded while the rotation was held", name)
	default:
	}
	r.requeue(nil)
	if names := []string{<-got, <-got}; !slices.Contains(names, "large") || !slices.Contains(names, "small") {
		t.Fatalf("got %q, want large and small", names)
	}
	r.unload(members[0], 100)
	members[1].l.retired.Store(true)
	for range 10 {
		if take(t, r, members, 1) != 0 {
			t.Fatal("a retired connection got a new message")
		}
	}
	queue("late", 1)
	r.close()
	if name := <-got; name != ErrClosed.Error() {
		t.Fatalf("waiter after close got %q, want ErrClosed", name)
	}
	if _, err := r.take(t.Context(), time.Time{}, 1, new(uint64)); err != ErrClosed {
		t.Fatal(err)
	}
}

func TestRotationRemoveSkipsNoOtherMember(t *testing.T) {
	for leaves := range 4 {
		for after := range 4 {
			t.Run(fmt.Sprint(leaves, after), func(t *testing.T) {
				r, members := newRotation(RoundRobin, 100, 0, 0, 0, 0)
				for range after {
					take(t, r, members, 1)
				}
				next := after
				r.remove(members[leaves])
				r.remove(members[leaves])
				var got, want []int
				for i := range 4 {
					if m := (next + i) % 4; m != leaves {
						want = append(want, m)
						got = append(got, take(t, r, members, 1))
					}
				}
				if !slices.Equal(got, want) {
					t.Errorf("order = %v, want %v", got, want)
				}
			})
		}
	}
}

func TestRotationDoesNotAllocate(t *testing.T) {
	if raceEnabled {
		t.Skip("the race detector allocates")
	}
	cfg := Config{Balance: Nearest, Logger: slog.New(slog.DiscardHandler)}
	r, err := NewRequester(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()
	p, err := NewPusher(cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer p.Close()
	ctx := context.Background()
	for range 2 {
		rep, err := ListenReplier("tcp://127.0.0.1:0", func(_ context.Context, in Inbound) []byte { return in.Body }, cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer rep.Close()
		pull, err := ListenPuller("tcp://127.0.0.1:0", func(context.Context, Inbound) {}, cfg)
		if err != nil {
			t.Fatal(err)
		}
		defer pull.Close()
		if err := errors.Join(r.Dial(rep.URL()), p.Dial(pull.URL())); err != nil {
			t.Fatal(err)
		}
	}
	if err := errors.Join(r.WaitConnected(ctx, 2), p.WaitConnected(ctx, 2)); err != nil {
		t.Fatal(err)
	}
	for _, p := range r.Peers() {
		if p.RTT <= 0 || p.RTT > waitLimit {
			t.Errorf("%s: RTT = %v, want a plausible positive value", p.URL, p.RTT)
		}
	}
	x := Exchange{Body: make([]byte, 64), Reply: make([]byte, 0, 64), Deadline: time.Now().Add(time.Minute)}
	if n := testing.AllocsPerRun(1000, func() {
		x.Reply = x.Reply[:0]
		if err := errors.Join(r.Do(ctx, &x, Idempotent()), p.Send(ctx, x.Body)); err != nil {
			t.Error(err)
		}
	}); n >= 1 {
		t.Errorf("%v allocations per run, want 0", n)
	}
}
