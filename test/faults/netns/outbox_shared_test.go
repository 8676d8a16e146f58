//go:build integration && linux

package netns

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// jobMachine runs an agent of a secured cluster whose shared outbox is on the node "store".
type jobMachine struct {
	*harness.Machine
	name   string
	flags  []string
	agent  *harness.Agent
	client *client.Client
}

func (m *jobMachine) start() { m.agent = m.Agent(m.name, m.flags...) }

func startJobMachines(t *testing.T, policy string, names ...string) map[string]*jobMachine {
	hosts := harness.QuickHosts(t, len(names), "iptables")
	identities := t.TempDir()
	newMachine(t).Parley(append([]string{"ca", "issue", "--init", "--ca", "ca", "--out", identities}, names...)...).End(0)
	machines := make(map[string]*jobMachine)
	for i, name := range names {
		m := &jobMachine{Machine: newMachine(t), name: name}
		m.Host = hosts[i]
		identity := filepath.Join(identities, name)
		if err := os.WriteFile(filepath.Join(identity, "policy"), []byte(policy), 0o600); err != nil {
			t.Fatal(err)
		}
		m.flags = []string{"--bind", "0.0.0.0:7946", "--identity", identity, "--data-dir", "data", "--outbox-at", "store"}
		if i > 0 {
			m.flags = append(m.flags, "--retry-join", hosts[0].IP)
		}
		m.start()
		var info struct{ Socket string }
		err := json.Unmarshal([]byte(m.agent.Parley("info", "--json").End(0)), &info)
		if err == nil {
			m.client, err = client.New(client.Config{Socket: info.Socket, Timeout: testwait.Limit, Logger: slog.New(slog.DiscardHandler)})
		}
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { m.client.Close() })
		machines[name] = m
	}
	return machines
}

// jobHistory records what producers were told, and what the worker ran. Every job has a unique body.
type jobHistory struct {
	mu           sync.Mutex
	acknowledged map[string]string // body → ID
	failed       map[string]error
	runs         map[string]int
}

func (h *jobHistory) handle(_ context.Context, m client.Message) ([]byte, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.runs[string(m.Body)]++
	return fmt.Appendf(nil, "%s from %s", m.Body, m.From), nil
}

// produce stores jobs until ctx is done. The jobs of a caller with a long timeout are retried across the faults.
func (h *jobHistory) produce(ctx context.Context, m *jobMachine, caller int, timeout time.Duration) {
	for n := 0; n < 100_000 && await.Sleep(ctx, 5*time.Millisecond); n++ {
		body := fmt.Sprint(m.name, " ", caller, " ", n)
		options := []client.CallOption{client.KeepResult()}
		switch n % 3 {
		case 1:
			options = append(options, client.Once())
		case 2:
			options = append(options, client.Delay(time.Second))
		}
		call, cancel := context.WithTimeout(context.WithoutCancel(ctx), timeout)
		id, err := m.client.Put(call, "@workers", "job", []byte(body), options...)
		cancel()
		h.mu.Lock()
		if err == nil {
			h.acknowledged[body] = id
		} else {
			h.failed[body] = err
		}
		h.mu.Unlock()
	}
}

// awaitMore waits until a map of the history has grown by n entries.
func awaitMore[V any](t *testing.T, h *jobHistory, entries map[string]V, n int) {
	t.Helper()
	size := func() int {
		h.mu.Lock()
		defer h.mu.Unlock()
		return len(entries)
	}
	want := size() + n
	testwait.For(t, fmt.Sprint(n, " more stores"), func() bool { return size() >= want })
}

func (h *jobHistory) check(t *testing.T, reader *jobMachine) {
	testwait.For(t, "the outbox is empty", harness.Paced(func() bool {
		out, _, code := reader.agent.Run("outbox", "ls", "--json")
		return code == 0 && out == ""
	}))
	for body, id := range h.acknowledged {
		want := body + " from " + strings.Fields(body)[0]
		if result, err := reader.client.JobResult(t.Context(), id); string(result) != want {
			t.Fatalf("the result of %s is %q, want %q: %v", id, result, want, err)
		}
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	for body, runs := range h.runs {
		if runs > 1 || errors.Is(h.failed[body], client.ErrNotDelivered) {
			t.Errorf("the job %q ran %d times; its producer got the error %v", body, runs, h.failed[body])
		}
	}
	t.Logf("%d stores were acknowledged and %d failed; %d jobs ran", len(h.acknowledged), len(h.failed), len(h.runs))
}

func wantCode(t *testing.T, err error, code string) {
	t.Helper()
	if e, ok := errors.AsType[*client.Error](err); !ok || e.Code != code {
		t.Errorf("got %v, want the code %s", err, code)
	}
}

func TestSharedOutboxUnderFaults(t *testing.T) {
	t.Parallel()
	const policy = "node:store outbox,request *\nnode:web* outbox,request job\n"
	machines := startJobMachines(t, policy, "worker", "store", "web1", "web2")
	store, webs := machines["store"], []*jobMachine{machines["web1"], machines["web2"]}
	h := &jobHistory{acknowledged: map[string]string{}, failed: map[string]error{}, runs: map[string]int{}}
	if _, err := machines["worker"].client.Listen(t.Context(), "job", h.handle, client.InGroup("@workers"), client.Slots(16)); err != nil {
		t.Fatal(err)
	}

	// A producer does not gain the host's rights.
	_, err := webs[0].client.Put(t.Context(), "@admins", "deploy", nil)
	wantCode(t, err, "refused")
	deploy, _ := store.client.Put(t.Context(), "@admins", "deploy", nil)
	_, err = webs[0].client.CancelJob(t.Context(), deploy)
	wantCode(t, err, "refused")

	var producers sync.WaitGroup
	defer producers.Wait()
	ctx, stopProducers := context.WithCancel(t.Context())
	defer stopProducers()
	for _, web := range webs {
		for caller, timeout := range []time.Duration{300 * time.Millisecond, time.Minute, time.Minute, time.Minute} {
			producers.Go(func() { h.produce(ctx, web, caller, timeout) })
		}
	}
	awaitOutage := func() {
		awaitMore(t, h, h.failed, 4)
		webs[0].agent.Until("a lookup reports the outage", func() bool {
			_, text, _ := webs[0].agent.Run("outbox", "result", "--timeout", "300ms", deploy)
			if strings.Contains(text, "has no job") {
				t.Error(text)
			}
			return strings.Contains(text, "is unavailable")
		})
	}
	for round := range testwait.Count(testwait.Size(1, 4)) {
		awaitMore(t, h, h.acknowledged, 100)
		web := webs[round%len(webs)]
		web.agent.Kill()
		if err := os.RemoveAll(filepath.Join(web.Dir, "data")); err != nil {
			t.Fatal(err)
		}
		web.start()

		awaitMore(t, h, h.acknowledged, 100)
		store.Host.Unplug(true)
		awaitOutage()
		store.Host.Unplug(false)

		// The host commits jobs whose acknowledgments are lost, and then crashes.
		awaitMore(t, h, h.acknowledged, 300)
		for _, web := range webs {
			web.Host.Drop(store.Host, true)
		}
		awaitMore(t, h, h.failed, 1)
		store.agent.Kill()
		awaitOutage()
		store.start()
		// The producers reach the new host through the worker. Until then, the kernel must not retransmit the replies.
		awaitMore(t, h, h.acknowledged, 100)
		for _, web := range webs {
			web.Host.Calm()
		}
	}
	awaitMore(t, h, h.acknowledged, 100)
	stopProducers()
	producers.Wait()
	store.agent.Parley("outbox", "rm", deploy).End(0)
	h.check(t, webs[1])
}
