package parley_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

// fleet is a simulated cluster of the node "asker" and of nodes with the tag role=web.
type fleet struct {
	*parleytest.Cluster
	asker *parley.Node

	mu    sync.Mutex
	asked []string
}

// startFleet starts the nodes. Their handlers reply with the node's name, except that nodes named "bad..." fail as a
// command does, "hung..." wait for their own timeout, and "slow..." take a minute in any case.
func startFleet(t *testing.T, web ...string) *fleet {
	f := &fleet{Cluster: parleytest.New(t)}
	f.asker = f.start("asker", "admin")
	for _, name := range web {
		f.start(name, "web")
	}
	f.Converge()
	return f
}

func (f *fleet) start(name, role string) *parley.Node {
	mux := parley.NewMux()
	parley.Handle(mux, "name", func(ctx context.Context, m parley.Message, _ struct{}) (string, error) {
		f.mu.Lock()
		f.asked = append(f.asked, name)
		f.mu.Unlock()
		switch {
		case strings.HasPrefix(name, "bad"):
			return "", &wiring.ExitError{Text: "exit status 3", Code: 3, Output: []byte("so far")}
		case strings.HasPrefix(name, "hung"):
			<-ctx.Done()
		case strings.HasPrefix(name, "slow"):
			time.Sleep(time.Minute)
		case !m.Headers.IsZero():
			return "", fmt.Errorf("unexpected headers %v", m.Headers)
		}
		return name, ctx.Err()
	})
	mail := unicast.Config{HandleTimeout: time.Minute + 100*time.Millisecond}
	return f.Start(parley.Config{Name: name, Cluster: cluster.Config{Tags: map[string]string{"role": role}}, Mail: mail, Handler: mux})
}

// ask returns each node's error, and fails the test if a node appears twice or has another node's reply.
func (f *fleet) ask(t *testing.T, group string, opts parley.QueryOptions) map[string]error {
	t.Helper()
	results := make(map[string]error)
	for reply, err := range parley.AskAll[string](t.Context(), f.asker, group, "name", struct{}{}, opts) {
		if _, seen := results[reply.Node]; seen || err == nil && reply.Value != reply.Node || err != nil && !errors.As(err, new(*parley.Error)) {
			t.Errorf("got %+v and %v after %v", reply, err, results)
		}
		results[reply.Node] = err
	}
	return results
}

// wantResults checks each node's error with errors.Is.
func wantResults(t *testing.T, got, want map[string]error) {
	t.Helper()
	if !maps.EqualFunc(got, want, errors.Is) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestAskAllReachesExactlyItsAudience(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, "web1", "web2")
		wantResults(t, f.ask(t, "@role=web", parley.QueryOptions{Parallel: 1}), map[string]error{"web1": nil, "web2": nil})
		if !slices.Equal(f.asked, []string{"web1", "web2"}) {
			t.Errorf("the handlers of %v ran, want web1 and web2", f.asked)
		}
		wantResults(t, f.ask(t, parley.AllNodes, parley.QueryOptions{}), map[string]error{"asker": nil, "web1": nil, "web2": nil})
		wantResults(t, f.ask(t, "@role=db", parley.QueryOptions{}), map[string]error{"": cluster.ErrEmptyGroup})

		f.asked = nil
		for group, opts := range map[string]parley.QueryOptions{"": {}, "role=web": {}, "@role=web": {Parallel: -1}, parley.AllNodes: {Codec: codec.Raw{}}} {
			if got := f.ask(t, group, opts); len(got) != 1 || got[""] == nil || len(f.asked) > 0 {
				t.Errorf("the invalid query to %q returned %v and reached %v, want one error and no node", group, got, f.asked)
			}
		}
	})
}

func TestAskAllReportsNodesThatAreDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, "killed", "left", "web")
		f.Kill("killed")
		f.Converge()
		f.Stop("left")
		f.Converge()
		wantResults(t, f.ask(t, "@role=web", parley.QueryOptions{}), map[string]error{"killed": cluster.ErrFailed, "left": cluster.ErrLeft, "web": nil})
		wantResults(t, f.ask(t, "@role=web", parley.QueryOptions{FailFast: true}),
			map[string]error{"killed": cluster.ErrFailed, "left": cluster.ErrLeft, "web": parley.ErrSkipped})

		f.Kill("web")
		f.Converge()
		time.Sleep(time.Minute)
		wantResults(t, f.ask(t, "@role=web", parley.QueryOptions{}), map[string]error{"killed": cluster.ErrFailed, "web": cluster.ErrFailed})
	})
}

func TestAskAllTimesOutEachNodeSeparately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, "hung1", "hung2", "web")
		start := time.Now()
		got := f.ask(t, "@role=web", parley.QueryOptions{Parallel: 1, Timeout: time.Minute})
		wantResults(t, got, map[string]error{"hung1": context.DeadlineExceeded, "hung2": context.DeadlineExceeded, "web": nil})
		if took := time.Since(start).Round(time.Second); took < 2*time.Minute || took > 2*time.Minute+time.Second {
			t.Errorf("the query took %v, want 2m", took)
		}
	})
}

func TestAskAllTakesNamesAndCanOmitNodesThatAreDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, "killed", "web1", "web2")
		f.Kill("killed")
		f.Converge()
		wantResults(t, f.ask(t, "web1,web9", parley.QueryOptions{}), map[string]error{"": cluster.ErrUnknownNode})
		wantResults(t, f.ask(t, "web2,killed,web1", parley.QueryOptions{Parallel: 1}), map[string]error{"killed": cluster.ErrFailed, "web1": nil, "web2": nil})
		if want := []string{"web2", "web1"}; !slices.Equal(f.asked, want) {
			t.Errorf("the handlers of %v ran, want %v", f.asked, want)
		}
		wantResults(t, f.ask(t, "@role=web", parley.QueryOptions{AliveOnly: true, FailFast: true}), map[string]error{"web1": nil, "web2": nil})
	})
}

func TestAskAllKeepsTheSlotOfARunningHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, "slow", "web")
		start := time.Now()
		wantResults(t, f.ask(t, "@role=web", parley.QueryOptions{Parallel: 1}), map[string]error{"slow": context.DeadlineExceeded, "web": nil})
		if took := time.Since(start).Round(time.Second); took != time.Minute {
			t.Errorf("the query took %v, want the minute of the slow handler", took)
		}

		time.AfterFunc(20*time.Second, func() { f.Cut("slow") })
		wantResults(t, f.ask(t, "@role=web", parley.QueryOptions{Parallel: 1}), map[string]error{"slow": context.DeadlineExceeded, "web": parley.ErrSkipped})
		time.Sleep(time.Minute) // the handler must return before the cluster closes
	})
}

func TestAskAllRejectsHeadersWithoutRoomForItsID(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, "web")
		headers, _ := codec.NewHeaders("h", strings.Repeat("x", 8170))
		for _, err := range parley.AskAll[string](codec.WithHeaders(t.Context(), headers), f.asker, "web", "name", struct{}{}, parley.QueryOptions{}) {
			if err == nil || !strings.Contains(err.Error(), "leave no room") || len(f.asked) > 0 {
				t.Errorf("got %v and the handlers of %v, want a refusal and none", err, f.asked)
			}
		}
	})
}

func TestAskAllStopsAtAFailedCommand(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := startFleet(t, "a", "bad", "c")
		got := f.ask(t, "@role=web", parley.QueryOptions{Parallel: 1, FailFast: true})
		remote, _ := errors.AsType[*unicast.RemoteError](got["bad"])
		if remote == nil || remote.ExitCode != 3 || remote.Output != "so far" || remote.Text != "exit status 3" {
			t.Errorf("got %#v, want exit code 3 with its output", remote)
		}
		if !errors.Is(got["c"], parley.ErrSkipped) || !slices.Equal(f.asked, []string{"a", "bad"}) {
			t.Errorf("got %v, and the handlers of %v ran; want c skipped", got, f.asked)
		}
	})
}

func TestHungMembersDoNotUseUpABroadcastsDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		start := func(name string, handle func(context.Context) error) *parley.Node {
			mux := parley.NewMux()
			parley.Receive(mux, "t", func(ctx context.Context, _ parley.Message, _ int) error { return handle(ctx) })
			return c.Start(parley.Config{Name: name, Handler: mux})
		}
		for i := range 32 { // as many as the default Fanout
			start(fmt.Sprint("hung", i), func(ctx context.Context) error { <-ctx.Done(); return ctx.Err() })
		}
		start("live", func(context.Context) error { return nil })
		sender := c.Start(parley.Config{Name: "sender"})
		c.Converge()
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		if receipt, _ := parley.Broadcast(ctx, sender, "t", 1); !slices.Equal(receipt.Handled, []string{"live"}) || len(receipt.Failed) != 32 {
			t.Errorf("handled by %v, want only live, whose error is %v", receipt.Handled, receipt.Failed["live"])
		}
	})
}
