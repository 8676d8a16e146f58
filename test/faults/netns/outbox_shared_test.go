//go:build integration && linux

package netns

import (
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func wantCode(t *testing.T, err error, code string) {
	t.Helper()
	if e, ok := errors.AsType[*client.Error](err); !ok || e.Code != code {
		t.Errorf("got %v, want the code %s", err, code)
	}
}

func TestSharedOutboxUnderFaults(t *testing.T) {
	t.Parallel()
	const policy = "node:store outbox,request *\nnode:web* outbox,request job\n"
	machines := newJobMachines(t, "store", "worker", "store", "web1", "web2")
	for _, m := range machines {
		m.must(os.WriteFile(filepath.Join(m.identity, "policy"), []byte(policy), 0o600))
		m.start()
	}
	worker, store, webs := machines[0], machines[1], machines[2:]
	load := newJobLoad(t, 5*time.Millisecond)
	defer load.stop()
	load.work(worker, "@workers", 0)

	// A producer does not gain the host's rights.
	_, err := webs[0].client.Put(t.Context(), "@admins", "deploy", nil)
	wantCode(t, err, "refused")
	deploy, _ := store.client.Put(t.Context(), "@admins", "deploy", nil)
	_, err = webs[0].client.CancelJob(t.Context(), deploy)
	wantCode(t, err, "refused")

	for _, web := range webs {
		for _, timeout := range []time.Duration{shortTimeout, longTimeout, longTimeout, longTimeout} {
			load.produce(jobCaller{jobMachine: web, timeout: timeout})
		}
	}
	awaitOutage := func() {
		awaitMore(t, 4, &load.failed)
		webs[0].agent.Until("a lookup reports the outage", func() bool {
			_, text, _ := webs[0].agent.Run("outbox", "result", "--timeout", "300ms", deploy)
			if strings.Contains(text, "has no job") {
				t.Errorf("the lookup reported a missing job during the outage: %s", text)
			}
			return strings.Contains(text, "is unavailable")
		})
	}
	for round := range testwait.Count(testwait.Size(1, 4)) {
		awaitMore(t, 100, &load.acknowledged)
		web := webs[round%len(webs)]
		web.agent.Kill()
		web.wipe()
		web.start()

		awaitMore(t, 100, &load.acknowledged)
		store.Host.Unplug(true)
		awaitOutage()
		store.Host.Unplug(false)

		// The host commits jobs whose acknowledgments are lost, and then crashes.
		awaitMore(t, 300, &load.acknowledged)
		for _, web := range webs {
			web.Host.Drop(store.Host, true)
		}
		awaitMore(t, 1, &load.failed)
		store.agent.Kill()
		awaitOutage()
		store.start()
		// The producers reach the new host through the worker. Until then, the kernel must not retransmit the replies.
		awaitMore(t, 100, &load.acknowledged)
		for _, web := range webs {
			web.Host.Calm()
		}
	}
	awaitMore(t, 100, &load.acknowledged)
	store.agent.Parley("outbox", "rm", deploy).End(0)
	load.finish(worker, webs[1])
}
