package doctor

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/unicast"
)

func stores(s *site, i int) option { return on(i, func(c *parley.Config) { c.DataDir = s.TempDir() }) }

// handles gives all nodes a handler whose topic "job" has that result.
func handles(result func() error) option {
	return func(_ int, c *parley.Config) {
		c.Handler = unicast.HandlerFunc(func(_ context.Context, m unicast.Message) ([]byte, error) {
			if m.Topic != "job" {
				return nil, nil
			}
			return nil, result()
		})
	}
}

func (s *site) put(to string, opts outbox.Options) {
	_, err := s.nodes[1].Outbox.Put(s.Context(), to, "job", nil, opts)
	s.check(err)
}

func (s *site) reportHandler(i int, h status.Handler) {
	friend.Of(s.nodes[i]).Status().SetHandlers(func() []status.Handler { return []status.Handler{h} })
}

// sendJobs sends five jobs to node2 and node3, between messages on another topic.
func (s *site) sendJobs() {
	for i := range 10 {
		_ = s.nodes[1].Mail.Send(s.Context(), fmt.Sprint("node", 2+i%2), "job", nil)
		s.check(s.nodes[1].Mail.Send(s.Context(), fmt.Sprint("node", 2+i%2), "other", nil))
	}
}

func failingPool(s *site) {
	s.up(3, handles(func() error { return errors.New("no database") }))
	s.sendJobs()
}

func forbiddenSend(s *site) {
	s.up(3, s.secured, handles(nil))
	s.identityFile(2, "policy", "node:node1 send public")
	_ = s.nodes[1].Mail.Send(s.Context(), "node2", "payroll", nil)
}

func TestOutageIsNamedWhileItLasts(t *testing.T) {
	testwait.Heavy(t)
	simulate(t, func(s *site) {
		var mended atomic.Bool
		s.up(3, stores(s, 1), handles(func() error {
			if mended.Load() {
				return nil
			}
			return errors.New("no database")
		}))
		s.put("node3", outbox.Options{})
		time.Sleep(5 * time.Minute)
		if got := rows(s.examine(1, Query{})); !strings.Contains(got, "no database") {
			s.Errorf("during the outage:\n%s", got)
		}
		mended.Store(true)
		time.Sleep(time.Minute)
		s.wantHealthy("after it")
	})
}

func TestFailureWithACodeCausesNoFinding(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(3, handles(func() error { return &unicast.Failure{Code: "not_found"} }))
		s.sendJobs()
		s.wantHealthy("after ten such answers")
	})
}

func TestPolicyFindingClearsOnceTheRuleIsAdded(t *testing.T) {
	simulate(t, func(s *site) {
		forbiddenSend(s)
		if got := rows(s.examine(3, Query{})); !strings.Contains(got, "from node1") || strings.Contains(got, "payroll") {
			s.Errorf("a third node learns:\n%s", got)
		}
		s.identityFile(2, "policy", "node:node1 send payroll")
		s.wantNoFault(1)
	})
}

func TestErrorsOfHandlersStayPrivate(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(3, s.secured)
		s.identityFile(2, "policy", "node:node1 send public\nnode:node3 send *")
		s.reportHandler(2, status.Handler{Topics: []string{"public", "payroll"}, Down: true, LastCrash: "a salary"})
		for _, c := range []struct {
			from   int
			q      Query
			quoted bool
		}{{3, Query{}, true}, {1, Query{}, false}, {2, Query{Gather: true}, false}, {2, Query{Public: true}, false}} {
			v := s.examine(c.from, c.q)
			all, _ := json.Marshal(v)
			if len(v.Findings) != 1 || strings.Contains(string(all), "salary") != c.quoted || c.from == 1 && strings.Contains(string(all), "payroll") {
				s.Errorf("%+v:\n%s", c, rows(v))
			}
		}
	})
}

func TestSubscriptionGroupIsNotWrittenAsAGroup(t *testing.T) {
	h := status.Handler{Topics: []string{"bills"}, Groups: []string{"@audit"}}
	if got := Plain(handlerName(h)); got != "handler for bills in @audit" {
		t.Errorf("got %q for a listener, want a group name with @", got)
	}
	h.Subscribes = true
	if got := Plain(handlerName(h)); got != "subscriber for bills in the subscription group audit" {
		t.Errorf("got %q for a subscriber, want a subscription group", got)
	}
}

func TestProposedRuleAllowsOneTopic(t *testing.T) {
	simulate(t, func(s *site) {
		forbiddenSend(s)
		for _, topic := range []string{"*", "x payroll"} {
			_ = s.nodes[1].Mail.Send(s.Context(), "node2", topic, nil)
		}
		got := rows(s.examine(1, Query{}))
		if strings.Count(got, "node:node1 send TOPIC") != 2 || !strings.Contains(got, "node:node1 send payroll") {
			s.Errorf("got:\n%s", got)
		}
	})
}

func TestFailingEventHandlers(t *testing.T) {
	simulate(t, func(s *site) {
		s.up(3)
		s.reportHandler(2, status.Handler{EventHandler: 1, Trouble: status.Failing, FailedInARow: 2})
		s.reportHandler(3, status.Handler{EventHandler: 2, Trouble: status.Failing})
		s.reportHandler(1, status.Handler{EventHandler: 1, Trouble: status.Failing, FailedInARow: 2, Running: 1})
		got := rows(s.examine(1, Query{}))
		for _, want := range []string{
			"event handler #1 on node1 is stuck", "event handler #1 on node2 keeps failing", "event handler #2 on node3 is stuck",
			"parley info --agent node3",
		} {
			if !strings.Contains(got, want) {
				s.Errorf("no %q in:\n%s", want, got)
			}
		}
	})
}
