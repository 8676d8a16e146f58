//go:build integration && linux

package main

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func repositoryFile(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join("../..", name))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// checkWith runs a tool in deploy/ as a subtest, which skips if the tool is missing.
func checkWith(t *testing.T, input string, command ...string) {
	t.Run(command[0], func(t *testing.T) {
		testwait.LongOnly(t)
		if _, err := exec.LookPath(command[0]); err != nil {
			t.Skip(err)
		}
		cmd := exec.Command(command[0], command[1:]...)
		cmd.Dir, cmd.Stdin = "../../deploy", strings.NewReader(input)
		if out, err := cmd.CombinedOutput(); strings.Contains(string(out), "unrecognized option") {
			t.Skipf("the tool is too old: %s", out)
		} else if err != nil {
			t.Errorf("%s: %v\n%s", command, err, out)
		}
	})
}

// Every metric and label value in the dashboards, alert rules and manual must be exported by an agent.
func TestDeployedNamesAreExported(t *testing.T) {
	h := newHost(t)
	h.env = append(h.env, "PARLEY_CLUSTER=")
	h.must("ca", "issue", "--init", "--ca", h.dir+"/ca", "--out", h.dir, "node1")
	config := filepath.Join(h.dir, "agent.toml") // the sample without its hosts; flags replace its paths and ports
	sample := regexp.MustCompile(`\[.*\]`).ReplaceAllString(repositoryFile(t, "deploy/systemd/agent.toml"), `["exec:true"]`)
	if err := os.WriteFile(config, []byte(sample), 0o600); err != nil {
		t.Fatal(err)
	}
	n := h.agent("node1", "--config", config, "--identity", h.dir+"/node1", "--data-dir", h.dir+"/data",
		"--rep-port", "0", "--pull-port", "0", "--monitor", "0", "--http", "127.0.0.1:0")
	h.must("send", "--outbox", "@workers", "x") // a group has series only after its first job
	scrape := n.monitored("GET /metrics", 200, `parley_limit{limit="http_streams"} `)
	checkWith(t, scrape, "promtool", "check", "metrics")

	server := h.agent("a", "--data-dir", h.dir+"/a", "--outbox-at", "a,b,c", "--monitor", "0")
	replicated := server.monitored("GET /metrics", 200, "parley_replication_has_leader 0")
	checkWith(t, replicated, "promtool", "check", "metrics")
	scrape += replicated

	selector := regexp.MustCompile(`\b((?:parley|process)_\w+)(\{[^}]*\})?`)
	matcher := regexp.MustCompile(`(\w+)[!=~]+\\?"([\w|]+)\\?"`)
	for _, file := range []string{"deploy/grafana/cluster.json", "deploy/grafana/node.json", "deploy/prometheus/alerts.yml", "docs/operations/monitoring.md", "docs/operations/troubleshooting.md"} {
		text := repositoryFile(t, file)
		if strings.HasSuffix(file, ".json") && !json.Valid([]byte(text)) {
			t.Errorf("%s is not JSON", file)
		}
		for _, m := range selector.FindAllStringSubmatch(text, -1) {
			_, series, ok := strings.Cut(scrape, "# TYPE "+strings.TrimSuffix(m[1], "_bucket")+" ")
			if !ok {
				t.Errorf("%s: %s is not exported", file, m[1])
			}
			series, _, _ = strings.Cut(series, "# HELP")
			for _, label := range matcher.FindAllStringSubmatch(m[2], -1) {
				for value := range strings.SplitSeq(label[2], "|") {
					if !strings.Contains(series, label[1]+`="`+value+`"`) {
						t.Errorf("%s: %s has no series with %s=%q", file, m[1], label[1], value)
					}
				}
			}
		}
	}
}

func TestAlertRules(t *testing.T) {
	t.Parallel()
	sections := make(map[string]string) // keyed by anchor
	for _, section := range strings.Split(repositoryFile(t, "docs/operations/troubleshooting.md"), "\n## ")[1:] {
		title, body, _ := strings.Cut(section, "\n")
		sections[strings.ReplaceAll(strings.ToLower(title), " ", "-")] = body
	}
	runbookURL := regexp.MustCompile(`runbook_url: \S+/docs/operations/troubleshooting\.md#(\S+)`)
	tests := repositoryFile(t, "deploy/prometheus/alerts_test.yml")
	for _, rule := range strings.Split(repositoryFile(t, "deploy/prometheus/alerts.yml"), "- alert: ")[1:] {
		alert, _, _ := strings.Cut(rule, "\n")
		if m := runbookURL.FindStringSubmatch(rule); m == nil || !strings.Contains(sections[m[1]], "`"+alert+"`") {
			t.Errorf("the runbook_url of %s does not point to a section that lists it", alert)
		}
		if !strings.Contains(tests, "alertname: "+alert+"\n") {
			t.Errorf("no test for %s", alert)
		}
	}
	checkWith(t, "", "promtool", "test", "rules", "prometheus/alerts_test.yml")
	checkWith(t, "", "promtool", "check", "config", "prometheus/prometheus.yml")
}

func TestUnitIsHardened(t *testing.T) {
	t.Parallel()
	checkWith(t, "", "systemd-analyze", "security", "--offline=true", "--threshold=19", "systemd/parley.service")
}
