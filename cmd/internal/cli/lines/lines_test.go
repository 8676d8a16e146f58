package lines

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
)

var (
	errRejected = api.NewFault(api.CodeHandlerFailed, api.HandlerFailed, "rejected", nil)
	errTimeout  = api.NewFault(api.CodeTimeout, api.Unknown, "timeout", nil)
)

// numbers returns the lines 1 to n.
func numbers(n int) io.Reader {
	var b strings.Builder
	for i := range n {
		fmt.Fprintln(&b, i+1)
	}
	return strings.NewReader(b.String())
}

// A receiver handles the lines that numbers produces and records the calls.
type receiver struct {
	handle func(ctx context.Context, n int) error

	mu            sync.Mutex
	running, most int
	keys          []string
	reported      []int64
}

func (r *receiver) config() Config {
	return Config{
		Message: api.Delivery{Kind: api.KindSend}, Timeout: 5 * time.Second, Deliver: r.deliver,
		Idle: func(bool) error { return nil },
		Report: func(result Result) error {
			r.reported = append(r.reported, result.Line)
			return nil
		},
	}
}

func (r *receiver) deliver(ctx context.Context, d api.Delivery) (api.Result, error) {
	r.mu.Lock()
	r.running++
	r.most = max(r.most, r.running)
	r.keys = append(r.keys, d.Key)
	r.mu.Unlock()
	n, _ := strconv.Atoi(string(d.Body))
	err := r.handle(ctx, n)
	r.mu.Lock()
	defer r.mu.Unlock()
	r.running--
	return api.Result{}, err
}

func TestResultsComeInOrder(t *testing.T) {
	for _, c := range []struct {
		kind           string
		parallel, most int
	}{{api.KindSend, 0, MaxAutomatic}, {api.KindSend, 1, 1}, {api.KindRequest, 200, 200}, {api.KindPush, 0, 1}, {api.KindOutbox, 8, 1}} {
		synctest.Test(t, func(t *testing.T) {
			r := &receiver{handle: func(_ context.Context, n int) error {
				time.Sleep(time.Duration(10-n%10) * time.Millisecond)
				return nil
			}}
			cfg := r.config()
			cfg.Message.Kind, cfg.Parallel = c.kind, c.parallel
			s := Send(t.Context(), numbers(1000), cfg)
			if s.Succeeded != 1000 || s.Stop != nil || len(r.reported) != 1000 || !slices.IsSorted(r.reported) || r.most != c.most {
				t.Errorf("%+v: got %+v with %d concurrent calls, want 1000 successes in order", c, s, r.most)
			}
		})
	}
}

// Lines that are queued behind a slow handler must not time out.
func TestSlowHandlerGetsFewLines(t *testing.T) {
	for _, each := range []time.Duration{50 * time.Millisecond, 600 * time.Millisecond, 4 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			slot := make(chan struct{}, 1)
			r := &receiver{handle: func(ctx context.Context, _ int) error {
				slot <- struct{}{}
				time.Sleep(each)
				<-slot
				return ctx.Err()
			}}
			if s := Send(t.Context(), numbers(300), r.config()); s.Succeeded != 300 {
				t.Errorf("%v per line: got %+v, want 300 successes", each, s)
			}
		})
	}
}

// oneSlot returns a receiver that handles one line at a time, in order.
func oneSlot(timeOf func(n int) time.Duration) *receiver {
	slot := make(chan struct{}, 1)
	return &receiver{handle: func(ctx context.Context, n int) error {
		time.Sleep(time.Duration(n)) // makes lines that start together arrive in order
		outcome := api.NotDelivered
		select {
		case slot <- struct{}{}:
			defer func() { <-slot }()
			outcome = api.Unknown
			if await.Sleep(ctx, timeOf(n)) {
				return nil
			}
		case <-ctx.Done():
		}
		if ctx.Err() == context.Canceled {
			return api.NewFault(api.CodeCanceled, outcome, "canceled", nil)
		}
		return api.NewFault(api.CodeTimeout, outcome, "timeout", nil)
	}}
}

// The first 200 lines are fast, so the window is large when the slow lines start.
func TestTimeoutCountsFromTheLatestAnswer(t *testing.T) {
	const timeout = 5 * time.Second
	for name, c := range map[string]struct {
		line201, rest time.Duration
		succeeded     int64
		within        time.Duration
	}{
		"slower lines":    {4 * time.Second, 4 * time.Second, 230, 121 * time.Second},
		"one line hangs":  {time.Hour, time.Second, 229, timeout + 30*time.Second},
		"all others hang": {time.Hour, time.Hour, 200, 2*timeout + time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			cfg := oneSlot(func(n int) time.Duration {
				switch {
				case n <= 200:
					return time.Millisecond
				case n == 201:
					return c.line201
				}
				return c.rest
			}).config()
			cfg.Report = func(r Result) error {
				if f, ok := errors.AsType[*api.Fault](r.Err); ok && f.Code != api.CodeTimeout {
					t.Errorf("%s: line %d: got %v, want a timeout", name, r.Line, f)
				}
				return nil
			}
			began := time.Now()
			if s := Send(t.Context(), numbers(230), cfg); s.Succeeded != c.succeeded || time.Since(began) > c.within {
				t.Errorf("%s: got %d successes after %v, want %d within %v", name, s.Succeeded, time.Since(began), c.succeeded, c.within)
			}
		})
	}
}

func TestFailures(t *testing.T) {
	for name, c := range map[string]struct {
		keepGoing bool
		failing   map[int]error
		lines     int64
		code      api.Code
		failures  string
	}{
		"the first line": {false, map[int]error{1: errRejected}, 1, api.CodeHandlerFailed, "HANDLER FAILED: line 1"},
		"a later line":   {false, map[int]error{3: errTimeout}, 3, api.CodePartial, "UNKNOWN: line 3"},
		"keep going": {
			true, map[int]error{1: errRejected, 2: errRejected, 3: errTimeout, 5: errRejected},
			6, api.CodePartial, "HANDLER FAILED: lines 1-2, 5; UNKNOWN: line 3",
		},
	} {
		r := &receiver{handle: func(_ context.Context, n int) error { return c.failing[n] }}
		cfg := r.config()
		cfg.Parallel, cfg.KeepGoing = 1, c.keepGoing
		s := Send(t.Context(), numbers(6), cfg)
		failures := strings.Join(s.Failures(), "; ")
		if s.Lines != c.lines || len(r.keys) != int(c.lines) || s.Code() != c.code || failures != c.failures || (s.Stop == nil) != c.keepGoing {
			t.Errorf("%s: got %+v with failures %q, want %d lines and %q", name, s, failures, c.lines, c.failures)
		}
	}
}

func TestKeepGoingStopsAtAFrozenAgent(t *testing.T) {
	frozen := agentconn.New("a.sock").Frozen(api.Unknown)
	cfg := (&receiver{handle: func(context.Context, int) error { return frozen }}).config()
	cfg.KeepGoing = true
	if s := Send(t.Context(), numbers(6), cfg); s.Lines != 1 || s.Stop != frozen {
		t.Errorf("got %+v, want a stop after the first line", s)
	}
}

func TestSummaryIsBounded(t *testing.T) {
	var s Summary
	for range maxRanges + 7 {
		s.add(1, errTimeout)
		s.add(1, errRejected)
	}
	if got := s.Failures(); len(got) != 2 || !strings.Contains(got[0], " 99 and 7 more") || s.Code() != api.CodePartial || s.Outcome() != "" {
		t.Errorf("%q, %s, %s", got, s.Code(), s.Outcome())
	}
}

func TestResumePointsAtTrailingUndeliveredLines(t *testing.T) {
	away := api.Stopping(api.NotDelivered, nil)
	var s Summary
	for _, c := range []struct {
		err    error
		resume int64
	}{{away, 1}, {nil, 3}, {errTimeout, 4}, {away, 4}, {away, 4}, {api.TooLarge("the line", "2 MiB"), 7}} {
		s.add(1, c.err)
		if s.Resume() != c.resume {
			t.Errorf("after line %d: Resume() = %d, want %d", s.Lines, s.Resume(), c.resume)
		}
	}
}

func TestSkippedLinesKeepTheirNumbers(t *testing.T) {
	r := &receiver{handle: func(context.Context, int) error { return nil }}
	cfg := r.config()
	cfg.Message.Key, cfg.Skip, cfg.Parallel = "k", 20_000, 1
	s := Send(t.Context(), numbers(20_002), cfg)
	if !slices.Equal(r.keys, []string{"k/20001", "k/20002"}) || !slices.Equal(r.reported, []int64{20_001, 20_002}) || s.Last() != 20_002 {
		t.Errorf("got keys %q, lines %v, summary %+v; want lines 20001 and 20002", r.keys, r.reported, s)
	}
}

func TestInterruptLetsQuickLinesFinish(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, interrupt := context.WithTimeout(t.Context(), time.Millisecond)
		defer interrupt()
		r := &receiver{handle: func(ctx context.Context, n int) error {
			switch n {
			case 2:
				time.Sleep(interruptGrace / 2)
			case 3:
				<-ctx.Done()
			}
			return ctx.Err()
		}}
		cfg := r.config()
		cfg.Parallel, cfg.Timeout = 2, time.Hour
		start := time.Now()
		s := Send(ctx, numbers(9), cfg)
		if s.Lines != 3 || s.Succeeded != 2 || !errors.Is(s.Stop, ctx.Err()) || time.Since(start) > 2*interruptGrace {
			t.Errorf("got %+v after %v, want 2 of 3 lines to succeed within the grace period", s, time.Since(start))
		}
	})
}
