//go:build integration && unix

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// In these configurations, tee serves as a worker that records each message and echoes it as a valid answer.
const (
	rollingConfig = `
[[handler]]
topic = "job"
group = "w"
worker = "tee -a %[1]s.jobs.handled"

[[handler]]
subscribe = "task"
group = "t"
worker = "tee -a %[1]s.tasks.handled"
`
	steadyConfig = `
[[handler]]
topic = "job"
worker = "tee -a steady.jobs.handled"

[[handler]]
subscribe = "news"
worker = "tee -a steady.news.handled"
`
)

// rollingSenders has one function for each kind of delivery. next is another of the restarting agents.
var rollingSenders = map[string]func(ctx context.Context, c *admin.Client, next string, body []byte) error{
	"send": func(ctx context.Context, c *admin.Client, next string, body []byte) error {
		return deliverJob(ctx, c, api.KindSend, next, body)
	},
	"send-to-group": func(ctx context.Context, c *admin.Client, _ string, body []byte) error {
		return deliverJob(ctx, c, api.KindSend, "@w", body)
	},
	"push": func(ctx context.Context, c *admin.Client, _ string, body []byte) error {
		return deliverJob(ctx, c, api.KindPush, "steady", body)
	},
	"store": func(ctx context.Context, c *admin.Client, next string, body []byte) error {
		return deliverJob(ctx, c, api.KindOutbox, next, body)
	},
	"store-for-group": func(ctx context.Context, c *admin.Client, _ string, body []byte) error {
		return deliverJob(ctx, c, api.KindOutbox, "@w", body)
	},
	"publish": func(ctx context.Context, c *admin.Client, _ string, body []byte) error {
		return publishCompletely(ctx, c, "news", body)
	},
	"publish-to-group": func(ctx context.Context, c *admin.Client, _ string, body []byte) error {
		return publishCompletely(ctx, c, "task", body)
	},
}

func deliverJob(ctx context.Context, c *admin.Client, kind, receiver string, body []byte) error {
	_, err := c.Deliver(ctx, api.Delivery{Kind: kind, Node: receiver, Topic: "job", Body: body})
	return err
}

// publishCompletely fails if the receipt reports that subscribers may have been missed, which can happen on a starved
// machine.
func publishCompletely(ctx context.Context, c *admin.Client, topic string, body []byte) error {
	r, err := c.Deliver(ctx, api.Delivery{Kind: api.KindPublish, Topic: topic, Body: body})
	if p := r.Published; err == nil && !p.Complete {
		return api.NewFault(api.CodePartial, api.Unknown, fmt.Sprintf("incomplete: %+v", p), nil)
	}
	return err
}

// TestRollingRestartOfAgents restarts five agents one after another with SIGTERM, while each makes every kind of
// delivery. A sixth agent keeps running as the subscriber and the receiver of pushes, because neither survives a
// restart of its node. Every accepted message must be handled exactly once, and no NOT DELIVERED message may be
// handled.
func TestRollingRestartOfAgents(t *testing.T) {
	h := newHost(t)
	h.create("steady.toml", steadyConfig)
	seed := h.agent("steady", "--config", "steady.toml").addr
	names := []string{"n1", "n2", "n3", "n4", "n5"}
	agents, addrs := make(map[string]*node), make(map[string]string)
	start := func(name string) {
		agents[name] = h.agent(name, "--join", seed, "--bind", addrs[name], "--data-dir", name, "--config", name+".toml", "--grace", "2m")
	}
	for _, name := range names {
		addrs[name] = freeport.Addr(t)
		h.create(name+".toml", fmt.Sprintf(rollingConfig, name))
		start(name)
	}

	var results sync.Map // error by body
	var numbers atomic.Int64
	var senders sync.WaitGroup
	load, stop := context.WithCancel(t.Context())
	defer senders.Wait()
	defer stop()
	for i, name := range names {
		for kind, send := range rollingSenders {
			senders.Go(func() {
				c := admin.New(filepath.Join(h.dir, "parley", name+".sock"))
				defer c.Close()
				for load.Err() == nil {
					body := fmt.Sprint(kind, " ", name, " ", numbers.Add(1))
					ctx, cancel := context.WithTimeout(t.Context(), waitLimit)
					results.Store(body, send(ctx, c, names[(i+1)%len(names)], []byte(body)))
					cancel()
					time.Sleep(testwait.Size(100*time.Millisecond, 30*time.Millisecond))
				}
			})
		}
	}
	for round := range testwait.Size(len(names), 50) {
		name := names[round%len(names)]
		agents[name].signal(syscall.SIGTERM)
		agents[name].wantExit(0)
		start(name)
	}
	stop()
	senders.Wait()
	for _, name := range names {
		eventually(t, "the outbox of "+name+" is empty", func() bool { return h.must("outbox", "ls", "--agent", name, "--json") == "" })
	}
	for _, name := range names { // a graceful shutdown delivers the queued messages
		agents[name].signal(syscall.SIGTERM)
		agents[name].wantExit(0)
	}
	h.must("leave", "--agent", "steady")
	compareRolling(t, &results, h.handledBodies())
}

// handledBodies counts the bodies that the workers have recorded.
func (h *host) handledBodies() map[string]int {
	handled := make(map[string]int)
	files, _ := filepath.Glob(filepath.Join(h.dir, "*.handled"))
	for _, file := range files {
		text, err := os.ReadFile(file)
		if err != nil {
			h.t.Fatal(err)
		}
		for line := range strings.Lines(strings.TrimSpace(string(text))) {
			var m struct{ Body string }
			if err := json.Unmarshal([]byte(line), &m); err != nil {
				h.t.Fatalf("%s: %q: %v", file, line, err)
			}
			handled[m.Body]++
		}
	}
	return handled
}

func compareRolling(t *testing.T, results *sync.Map, handled map[string]int) {
	type tally struct{ accepted, handled, notDelivered, unknown int }
	tallies := make(map[string]tally)
	for key, result := range results.Range {
		body := key.(string)
		kind, _, _ := strings.Cut(body, " ")
		sum, times := tallies[kind], handled[body]
		sum.handled += times
		err, _ := result.(error)
		fault, _ := errors.AsType[*api.Fault](err)
		least, most := 0, 1
		switch {
		case err == nil:
			sum.accepted++
			least = 1
		case fault != nil && fault.Outcome == api.NotDelivered:
			sum.notDelivered++
			most = 0
		case fault != nil && fault.Outcome == api.Unknown && fault.Code != api.CodeUnreachable: // an agent's graceful shutdown must never cause an unknown outcome
			sum.unknown++
			t.Logf("%s, handled %d times: %v", body, times, err)
		default:
			t.Errorf("%s: %v", body, err)
		}
		if times < least || times > most {
			t.Errorf("%s was handled %d times after the result %v", body, times, err)
		}
		tallies[kind] = sum
	}
	for kind := range rollingSenders {
		sum := tallies[kind]
		t.Logf("%s: %+v", kind, sum)
		if sum.accepted == 0 || sum.notDelivered == 0 {
			t.Errorf("%s: want both accepted and undelivered messages", kind)
		}
	}
}
