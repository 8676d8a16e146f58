//go:build integration && unix

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/history"
)

// requestUntil makes sequential requests through an agent and records them, until stop is cancelled.
func requestUntil(stop context.Context, agent *admin.Client, s *history.Sender) {
	defer agent.Close()
	outcomes := map[string]history.Outcome{api.NotDelivered: history.Refused, api.Unknown: history.Unknown, api.HandlerFailed: history.Failed}
	for stop.Err() == nil {
		to := api.SendOptions{Node: "@workers", Topic: "job", Idempotent: s.Config().Repeats}
		ctx, cancel := context.WithTimeout(context.Background(), waitLimit)
		m := s.Next(0, 100)
		r, err := agent.Deliver(ctx, api.Delivery{Kind: api.KindRequest, SendOptions: to, Body: m.Append(nil)})
		cancel()
		ret := history.Return{Outcome: history.OK, Reply: r.Reply, By: cmp.Or(r.Member, to.Node), Err: err}
		if f, ok := errors.AsType[*api.Fault](err); ok {
			ret.Outcome = outcomes[f.Outcome]
			time.Sleep(10 * time.Millisecond)
		}
		s.Return(m, ret)
	}
}

// Two front ends keep all members busy while members are killed, restarted, suspended, added and shut down. One
// member stays untouched, so no request may fail as NOT DELIVERED.
func TestGroupOfProcessesUnderFaults(t *testing.T) {
	testwait.LongOnly(t)
	h := newHost(t)
	h.installProgram()
	log, err := history.OpenLog(filepath.Join(h.dir, "test.history"), "test")
	if err != nil {
		t.Fatal(err)
	}
	seed := h.agent("front0").addr
	h.agent("front1", "--join", seed)
	start := func(name string) *node {
		h.script(name+".toml", fmt.Sprintf("[[handler]]\ngroup = 'workers'\nworker = '%s=%s exec parley'", playWorker, name))
		_ = os.Remove(filepath.Join(h.dir, name+".ready"))
		return h.agent(name, "--join", seed, "--config", name+".toml")
	}
	works := func(name string) { // waits until the member has handled twenty more jobs
		handled := func() uint64 {
			agent := admin.New(socket.PathIn(filepath.Join(h.dir, "parley"), name))
			defer agent.Close()
			ctx, cancel := context.WithTimeout(t.Context(), time.Second) // a suspended member does not respond
			defer cancel()
			members, _ := agent.Groups(ctx, "")
			for _, m := range members {
				if m.Node == name {
					return m.Handled
				}
			}
			return 0
		}
		goal := handled() + 20
		eventually(t, name+" handles jobs", func() bool { return handled() >= goal })
	}
	start("steady")
	w1, w2 := start("w1"), start("w2")
	h.eventuallyShows("steady", "groups", "-a", "front0")
	h.eventuallyShows("steady", "groups", "-a", "front1")

	var senders sync.WaitGroup
	defer senders.Wait()
	load, stop := context.WithCancel(t.Context())
	defer stop()
	for i := range 12 {
		front := fmt.Sprint("front", i%2)
		s := log.Sender(history.SenderConfig{Name: fmt.Sprint(i), From: front, To: "@workers", Kind: history.Request, Repeats: i%3 == 0})
		senders.Go(func() { requestUntil(load, admin.New(socket.PathIn(filepath.Join(h.dir, "parley"), front)), s) })
	}
	for range 3 {
		works("w1")
		w1.kill()
		works("steady")
		w1 = start("w1")
	}
	w2.signal(syscall.SIGSTOP)
	w3 := start("w3")
	works("w3")
	h.awaitStatus("front0", "w2", "failed")
	w2.signal(syscall.SIGCONT)
	works("w2")
	w3.signal(syscall.SIGTERM)
	w3.wait()
	works("w1")
	stop()
	senders.Wait()

	files, _ := filepath.Glob(filepath.Join(h.dir, "*.history"))
	all, err := history.Load(history.Lenient(), files...)
	if err = errors.Join(err, log.Close()); err != nil {
		t.Fatal(err)
	}
	all.Verify(t, history.Floor{OK: 100})
}
