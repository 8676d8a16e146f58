//go:build integration

package examples

import (
	"regexp"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

func TestSurvey(t *testing.T) {
	ex := newExample(t, "survey")
	node1 := ex.Run("answer", "node1", "--bind", "127.0.0.1:0")
	addr := node1.Await(`node1 answers on (\S+)`)[1]
	node2 := ex.Run("answer", "node2", "--join", addr)
	node3 := ex.Run("answer", "node3", "--join", addr)
	node2.Await(`node2 answers on`)
	node3.Await(`node3 answers on`)
	ask := func(timeout string) *harness.Process {
		return ex.Run("ask", "how busy?", "--join", addr, "--timeout", timeout)
	}

	// The survey ends as soon as all nodes have answered.
	var all *harness.Process
	testwait.For(t, "node1 knows what the others offer", func() bool {
		all = ask("1h")
		out := all.End(0)
		return strings.Contains(out, "node2") && strings.Contains(out, "node3")
	})
	for _, name := range []string{"node1", "node2", "node3"} {
		all.Await(`^` + name + `, after \d+(\.\d+)?m?s: \d+ goroutines$`)
	}

	// A node that has left is not asked.
	node2.Interrupt()
	node2.End(0)
	testwait.For(t, "node2 is not asked, once node1 knows that it left", func() bool {
		rest := ask("1h")
		return rest.Wait() == 0 && !strings.Contains(rest.Out(), "node2")
	})
	// A slow node is reported as missing at the timeout.
	slow := ex.Run("answer", "slow", "--join", addr, "--think", "1h")
	slow.Await(`slow answers on`)
	testwait.For(t, "only the slow node is missing", func() bool {
		some := ask("500ms")
		return some.Wait() == 1 && regexp.MustCompile(`slow is missing: .*no answer`).MatchString(some.Out()) &&
			strings.Contains(some.Err(), "survey: 1 of 3 did not answer")
	})

	// The survey does not wait for a node that dies after it was asked.
	dead := ask("1h")
	for _, name := range []string{"node1", "node3"} {
		dead.Await(`^` + name + `, after`)
	}
	slow.Kill()
	dead.End(1)
	dead.Await(`^slow is missing: `)

	for _, p := range []*harness.Process{node1, node3} {
		p.Interrupt()
		p.End(0)
	}
}

func TestSurveyWithCommandLine(t *testing.T) {
	testwait.LongOnly(t)
	ex := newExample(t, "survey")
	agent := ex.Agent("node1")
	addr := agent.Addr
	empty := ex.Run("ask", "anybody?", "--join", addr)
	empty.End(1)
	empty.Await(`no node offers load`)
	rep := ex.Parley("sp", "respondent", "--listen", "load", "--exec", "echo 3 jobs")
	rep.Await(`offering load`)
	if got := ex.Run("ask", "how busy?", "--join", addr, "--timeout", "1m").End(0); !strings.HasPrefix(got, "node1, after ") || !strings.HasSuffix(got, ": 3 jobs\n\n") {
		t.Errorf("with parley sp respondent: got %q, want the answer of node1", got)
	}

	node2 := ex.Run("answer", "node2", "--join", addr)
	node2.Await(`node2 answers on`)
	agent.WaitStatus("alive", "node2")
	testwait.For(t, "node1 knows what node2 offers", harness.Paced(func() bool {
		return agent.Parley("addr", "node2", "load/respondent").Wait() == 0
	}))
	survey := ex.Parley("survey", "load", "how busy?", "--timeout", "1m")
	survey.End(0)
	survey.Await(`node1.*3 jobs`)
	survey.Await(`node2.*\d+ goroutines`)
	slow := ex.Run("answer", "slow", "--join", addr, "--think", "1h")
	slow.Await(`slow answers on`)
	agent.WaitStatus("alive", "slow")
	testwait.For(t, "the slow node is missing", func() bool { // a busy machine may not ask it within the second
		survey = ex.Parley("survey", "load", "how busy?", "--timeout", "1s")
		return survey.Wait() == 6 && strings.Contains(survey.Out()+survey.Err(), "slow")
	})
}
