package doctor

import (
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/monitor/status"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/outbox"
)

// findings returns the rows of one check, as node i sees them.
func (s *site) findings(i int, code string) string {
	time.Sleep(2 * time.Second)
	v := s.examine(i, Query{})
	isOther := func(f Finding) bool { return f.Code != code }
	v.Findings, v.Notes = slices.DeleteFunc(v.Findings, isOther), slices.DeleteFunc(v.Notes, isOther)
	return rows(v)
}

func (s *site) wantOnly(got, pattern string) {
	s.Helper()
	if pattern == "" && got != "" || pattern != "" && !regexp.MustCompile("^"+pattern+".*\n$").MatchString(got) {
		s.Errorf("got\n%swant only %s", got, pattern)
	}
}

// hostJobsFor makes node1 host a shared outbox that has had a job for group.
func (s *site) hostJobsFor(group string) {
	host, cfg := s.nodes[1], outbox.Config{}
	friend.Of(&cfg).SharedOutbox = true
	box, err := outbox.Open(s.TempDir(), host.Mail, host.Cluster, cfg)
	s.check(err)
	s.Cleanup(func() { box.Close() })
	friend.Of(host).SetSharedOutbox(box)
	id, err := friend.Of(box).Put(s.Context(), group, "job", nil, outbox.Options{}, wiring.PutOptions{Origin: "node1"})
	s.check(err)
	_, err = box.Remove(s.Context(), id)
	s.check(err)
}

func TestNodesThatBypassTheSharedOutbox(t *testing.T) {
	const worker = `WARN shared_outbox node2 is a worker without --outbox-at \| A secured worker .* parley agent --outbox-at node1`
	enter := func(group, jobGroup string) func(*site) {
		return func(s *site) {
			s.check(s.nodes[2].Enter(group))
			if jobGroup != "" {
				s.hostJobsFor(jobGroup)
			}
		}
	}
	for name, c := range map[string]struct {
		outboxAt string // the --outbox-at of node2
		use      func(*site)
		want     string
	}{
		"worker":                        {"", enter("workers", "@workers"), worker},
		"worker before the first job":   {"", enter("workers", ""), worker},
		"worker by its tag":             {"", func(s *site) { s.hostJobsFor("@role=web") }, worker},
		"worker with the flag":          {"node1", enter("workers", "@workers"), ""},
		"group that gets only requests": {"", enter("api", "@workers"), ""},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(s *site) {
				s.up(2, s.secured, on(1, func(cfg *parley.Config) { cfg.Inbox.OutboxAt = "node1" }), on(2, func(cfg *parley.Config) {
					cfg.Inbox.OutboxAt, cfg.DataDir, cfg.Cluster.Tags = c.outboxAt, s.TempDir(), map[string]string{"role": "web"}
				}))
				c.use(s)
				s.wantOnly(s.findings(1, "shared_outbox"), c.want)
			})
		})
	}
}

// workerPolicy starts three servers and node4. Node i gets a policy, and handles a topic for a group.
func workerPolicy(i int, topic, policy string) func(*site) {
	return func(s *site) {
		replicated(replicas("node1", 1, "current", "current", "current"), oldList, oldList, oldList, oldList)(s)
		s.check(s.nodes[i].Enter("workers"))
		friend.Of(s.nodes[i]).Status().SetHandlers(func() []status.Handler {
			return []status.Handler{{Topics: []string{topic}, Groups: []string{"@workers"}}}
		})
		s.identityFile(i, pki.FilePolicy, policy)
	}
}

func TestServersThatThePolicyDenies(t *testing.T) {
	const two = "node:node1 outbox,request work\nnode:node2 outbox,request work\n"
	const denied = `WARN outbox_policy The policy of node\d denies jobs from the outbox server node3 .* Add `
	for name, c := range map[string]struct {
		worker              int
		topic, policy, rule string
	}{
		"all servers":              {4, "work", "node:node* outbox,request work", ""},
		"one server is missing":    {4, "work", two, "node:node3 outbox,request work"},
		"no right to results":      {4, "work", two + "node:node3 outbox work", "node:node3 outbox,request work"},
		"handler for all topics":   {4, "*", two, "node:node3 outbox,request work"},
		"rule with a pattern":      {4, "a.b", "node:node1 outbox a.*\nnode:node2 outbox a.*", "node:node3 outbox a.b"},
		"another topic":            {4, "mail", two, ""},
		"one server is an admin":   {4, "work", two + "node:node3 outbox,request work\nnode:node1 * *", ""},
		"requests only":            {4, "work", "node:node1 request work\ntag:role=admin * *", ""},
		"worker is a server":       {1, "work", "tag:role=web outbox work\nnode:node2 outbox work", "node:node3 outbox work"},
		"server serves only calls": {1, "work", "tag:role=web request work\ntag:role=admin * *", ""},
	} {
		t.Run(name, func(t *testing.T) {
			simulate(t, func(s *site) {
				workerPolicy(c.worker, c.topic, c.policy)(s)
				if c.rule != "" {
					s.wantOnly(s.findings(3, "outbox_policy"), denied+c.rule+" to the policy file")
					s.identityFile(c.worker, pki.FilePolicy, c.policy+"\n"+c.rule)
				}
				s.wantOnly(s.findings(3, "outbox_policy"), "")
			})
		})
	}
}

func TestDeniedServerRevealsNoTopicToOtherNodes(t *testing.T) {
	simulate(t, func(s *site) {
		workerPolicy(1, "secret", "node:node2 outbox secret")(s)
		if got := s.findings(4, "outbox_policy"); !strings.Contains(got, "node:node3 outbox TOPIC") {
			s.Errorf("got %s", got)
		}
	})
}
