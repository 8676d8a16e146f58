//go:build integration && unix

package main

import (
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// metric returns the sum of the series that match pattern.
func (n *node) metric(pattern string) (sum float64) {
	n.t.Helper()
	for _, m := range regexp.MustCompile(`(?m)^`+pattern+`\S* (\S+)$`).FindAllStringSubmatch(n.monitored("GET /metrics", 200, ""), -1) {
		value, _ := strconv.ParseFloat(m[1], 64)
		sum += value
	}
	return sum
}

func TestIdleClusterCountsNoMessages(t *testing.T) {
	testwait.Heavy(t)
	const servers = "s1,s2,s3"
	c := &outboxCluster{host: newHost(t), agents: map[string]*node{}}
	c.env = append(c.env, "PARLEY_AGENT=web", "PARLEY_MONITOR=:0", "PARLEY_MAP=flags")
	c.startAgents(servers, "web", "s1", "s2", "s3")
	c.awaitRedundancy(servers)
	c.listen("s1", "--group", "g", "--exec", "cat")
	c.start("", "subscribe", "--agent", "s2", "news").awaitStderr("s2")
	c.kill("s3")
	c.must("map", "set", "flags", "uploads", "20")
	for _, args := range [][]string{{"doctor"}, {"groups"}, {"groups", "@g"}, {"subscriptions"}, {"outbox"}, {"outbox", "ls"}, {"trace", "--dry-run", "s1"}} {
		if r := c.do(args...); r.code != 0 && r.code != 6 {
			t.Errorf("%q: got %+v, want exit code 0 or 6", args, r)
		}
	}
	eventually(t, "polls of the dead replica have failed", func() bool {
		c.agents["web"].monitored("GET /status.json", 200, "")
		return c.agents["s1"].metric(`parley_sent_total{kind="\w+",outcome="not_delivered"`) >= 5
	})

	counted := regexp.MustCompile(`(?m)^parley_(sent|received|arrived|retries|resent|send_seconds|handler_seconds)\w*{kind="(send|request|push)".* [1-9].*$`)
	for name, n := range c.agents {
		if series := counted.FindAllString(n.monitored("GET /metrics", 200, ""), -1); series != nil {
			t.Errorf("%s counts messages:\n%s", name, strings.Join(series, "\n"))
		}
		if page := n.monitored("GET /status.json", 200, `"flows":`); strings.Contains(page, `"flows":[{`) {
			t.Errorf("the live page of %s shows traffic", name)
		}
	}

	c.storesJob("@g", "job")
	if c.agents["web"].metric(`parley_sent_total{kind="request",outcome="ok"`) == 0 {
		t.Error("a job for the shared outbox was not counted")
	}
}

func TestQueryToNodesWithoutTheHandlerIsNoFault(t *testing.T) {
	h := newHost(t)
	h.env = append(h.env, "PARLEY_AGENT=node1", "PARLEY_MONITOR=:0", "PARLEY_PRINT=")
	one, two := h.pair()
	h.listen("node1", "--topic", "restart", "--exec", "cat")
	for _, args := range [][]string{{"request", "--all", "--to", "*", "--topic", "restart", "x"}, {"broadcast", "--reliable", "--topic", "restart", "x"}} {
		if r := h.do(args...); r.code == 0 || !strings.Contains(r.out+r.err, "listener") {
			t.Errorf("%q does not report the missing listener: %+v", args, r)
		}
	}
	h.must("doctor")
	const faults = `parley_(?:(?:sent|received)_total{kind="(?:send|request)",\w+="(?:not_delivered|no_listener)"|broadcast_handler_errors_total)`
	for _, n := range []*node{one, two} {
		if got := n.metric(faults); got != 0 || strings.Contains(n.Err(), "no listener") {
			t.Errorf("got %v faults, want 0 and no log entry about a listener:\n%s", got, n.Err())
		}
	}

	h.fails(7, nil, "request", "--topic", "restart", "node2", "x")
	if r := h.do("doctor"); !strings.Contains(r.out, "The topic restart has no listener on node2") || one.metric(faults) != 1 || two.metric(faults) != 1 {
		t.Errorf("a plain request is not reported or not counted: %+v", r)
	}
}
