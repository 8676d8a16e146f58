//go:build integration

package released

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// An agent before 0.4 ignores unknown options on its control socket, so it would run a delayed job immediately. The
// current command must therefore refuse to store a job with the newer options.
func TestNewJobOptionsFailOnReleasedAgent(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseBefore(t, v04, func(t *testing.T, r release) {
		m := harness.NewMachine(t)
		m.Program = r.build(t)
		m.Agent("old", "--data-dir", "data")
		m.Program = ""
		for _, option := range []string{"--result", "--delay=1h", "--at=2020-01-01T00:00:00Z", "--attempts=3"} {
			for _, input := range [][]string{{"-"}, {"--lines", "--keep-going"}} {
				send := m.Parley(append([]string{"send", "--outbox", option, "away"}, input...)...)
				send.Type("one\ntwo\nthree\n")
				send.EndOfInput()
				send.End(1)
				contains(t, send.Err(), "older release", "NOT DELIVERED")
			}
		}
		m.Parley("send", "--outbox", "away", "plain").End(0)
		if list := m.Parley("outbox").End(0); strings.Count(list, "\naway/") != 1 {
			t.Errorf("only the plain message should be stored:\n%s", list)
		}
		result := m.Parley("outbox", "result", "away/1")
		result.End(1)
		contains(t, result.Err(), "older release")
	})
}

// A 0.3 listener discards the output of a stored job. That must be reported as a missing result, not an empty one.
func TestJobResultFromReleasedListener(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseBefore(t, v04, func(t *testing.T, r release) {
		m := harness.NewMachine(t)
		m.Agent("new", "--data-dir", "data")
		m.Start(r.build(t), "listen", "--topic", "t", "--exec", "cat")
		id := m.Parley("send", "--outbox", "--result", "--topic", "t", "new", "x").End(0)
		result := m.Parley("outbox", "result", strings.TrimSpace(id))
		if r.version < v03 { // listeners before 0.3 do return the output
			contains(t, result.End(0), "x")
			return
		}
		result.End(6)
		contains(t, result.Err(), "finished without a result")
	})
}

// A 0.3 agent would reject a response that requests a retry delay, and count it as a failed attempt. The current
// listener must therefore omit the delay.
func TestListenerOmitsRetryDelayForReleasedAgent(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseBetween(t, v03, v04, func(t *testing.T, r release) {
		m := harness.NewMachine(t)
		m.Program = r.build(t)
		m.Agent("old", "--data-dir", "data")
		m.Program = ""
		listener := m.Parley("listen", "--topic", "t", "--exec", "echo delay=1h; exit 75")
		m.Parley("send", "--outbox", "--topic", "t", "old", "x").End(0)
		listener.Until("the job is redelivered", func() bool { return strings.Count(listener.Err(), "too old to support a delay") > 1 })
		contains(t, m.Parley("outbox", "--json").End(0), `"attempts":0`)
	})
}
