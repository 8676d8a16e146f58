//go:build integration

package released

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// storeJob stores a job on the topic t with --result, and returns its ID.
func storeJob(a *harness.Agent, args ...string) string {
	return strings.TrimSpace(a.Parley(append([]string{"send", "--outbox", "--result", "--topic", "t"}, args...)...).End(0))
}

// releasedAgent starts an agent with the given program. Commands that are run through the returned Agent use the
// current CLI.
func releasedAgent(m *harness.Machine, program, name string, flags ...string) *harness.Agent {
	m.Program = program
	defer func() { m.Program = "" }()
	return m.Agent(name, flags...)
}

func TestJobOptionsWithReleasedNode(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseBefore(t, v04, func(t *testing.T, r release) {
		m, program := harness.NewMachine(t), r.build(t)
		today := m.Agent("today", "--data-dir", "today", "--tag", "is=today")
		old := releasedAgent(m, program, "old", "--data-dir", "old", "--tag", "is=old", "--join", today.Addr)
		m.Start(program, "listen", "--agent", "old", "--topic", "t", "--exec", "grep good").Await("listening")
		today.Parley("listen", "--topic", "t", "--exec", `echo "attempt:$PARLEY_ATTEMPT." >>"$(cat)"; echo delay=1h; exit 75`).Await("listening")
		prefixes := []string{""}
		if r.version >= v02 {
			prefixes = append(prefixes, "@is=")
		}
		for _, prefix := range prefixes {
			done := today.Parley("outbox", "result", storeJob(today, "--delay", "1ms", prefix+"old", "good"))
			done.End(6)
			contains(t, done.Err(), "does not support results")
			failed := storeJob(today, "--attempts", "2", prefix+"old", "bad")
			contains(t, today.Parley("outbox", "result", "--json", failed).End(7), `"attempts":2`)

			file := prefix + "runs"
			check(t, os.WriteFile(filepath.Join(m.Dir, file), nil, 0o600))
			old.Parley("send", "--outbox", "--topic", "t", prefix+"today", file).End(0)
			old.Until("it ignores the requested delay and retries the job", func() bool { return strings.Count(string(readFile(t, m.Dir, file)), "attempt:.") > 1 })
		}
		if list := old.Parley("outbox", "ls", "--json").End(0); strings.Count(list, `"attempts":0`) != len(prefixes) {
			t.Errorf("a retry delay was counted as an attempt:\n%s", list)
		}
	})
}

// After a rollback, an agent before 0.4 cannot deliver jobs in storage format 3, but it keeps them until the next
// upgrade. See docs/operations/upgrades.md.
func TestJobsSurviveRollbackToReleasedAgent(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseBefore(t, v04, func(t *testing.T, r release) {
		m := harness.NewMachine(t)
		leave := func(a *harness.Agent) {
			a.Parley("leave").End(0)
			a.End(0)
		}
		shop := m.Agent("shop", "--data-dir", "data")
		listener := shop.Parley("listen", "--count", "1", "--topic", "t", "--exec", "cat")
		jobs := map[string]string{"done": storeJob(shop, "shop", "done")}
		shop.Parley("outbox", "result", jobs["done"]).End(0)
		listener.End(0)
		jobs["waiting"] = storeJob(shop, "shop", "waiting")
		jobs["delayed"] = storeJob(shop, "--delay", "1h", "shop", "delayed")
		shop.Parley("send", "--outbox", "--topic", "t", "shop", "plain").End(0)
		leave(shop)

		program := r.build(t)
		shop = releasedAgent(m, program, "shop", "--data-dir", "data")
		listener = m.Start(program, "listen", "--topic", "t", "--exec", "cat")
		shop.Until("the plain message is delivered", harness.Paced(func() bool {
			return strings.Contains(shop.Parley("info", "--json").End(0), `"delivered":1`)
		}))
		listener.Kill()
		contains(t, shop.Parley("outbox", "ls", "--dead").End(0), "its format version is 3")
		leave(shop)

		shop = m.Agent("shop", "--data-dir", "data")
		shop.Parley("listen", "--topic", "t", "--exec", "cat").Await("listening")
		shop.Parley("outbox", "retry", jobs["waiting"]).End(0)
		shop.Parley("outbox", "retry", jobs["delayed"]).End(0)
		for body, id := range jobs {
			contains(t, shop.Parley("outbox", "result", id).End(0), body)
		}
	})
}

func TestJobIDFromAReleasedSender(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseSince(t, v04, func(t *testing.T, r release) {
		m := harness.NewMachine(t)
		today := m.Agent("today", "--data-dir", "today", "--tag", "is=today")
		old := releasedAgent(m, r.build(t), "old", "--data-dir", "old", "--join", today.Addr)
		today.Parley("listen", "--topic", "t", "--exec", `echo "[$PARLEY_JOB_ID]"`).Await("listening")

		id := storeJob(old, "@is=today", "x")
		contains(t, old.Parley("outbox", "result", id).End(0), "["+id+"]")

		// For a job addressed to a node, these releases send only its queue position, which must not be mistaken for
		// the job ID.
		contains(t, old.Parley("outbox", "result", storeJob(old, "today", "x")).End(0), "[]")
	})
}
