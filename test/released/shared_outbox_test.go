//go:build integration

package released

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestSharedJobsWaitForAnUpgradedWorker(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseBetween(t, v02, v05, func(t *testing.T, r release) {
		m, program := harness.NewMachine(t), r.build(t)
		host := m.Agent("host", "--data-dir", "host", "--outbox-at", "host")
		releasedAgent(m, program, "old", "--data-dir", "old", "--join", host.Addr)
		m.Start(program, "listen", "--agent", "old", "--group", "g", "--topic", "t", "--exec", "echo old").Await("listening")
		id := storeJob(host, "--once", "@g", "x")
		host.Until("the listing shows why the job is waiting", func() bool {
			return strings.Contains(host.Parley("outbox", "ls").End(0), "old: its version of Parley is too old")
		})

		host.Parley("listen", "--group", "g", "--topic", "t", "--exec", "echo upgraded").Await("listening")
		contains(t, host.Parley("outbox", "result", id).End(0), "upgraded")
		for range 10 {
			contains(t, host.Parley("outbox", "result", storeJob(host, "--once", "@g", "x")).End(0), "upgraded")
		}
	})
}
