//go:build integration && linux

package netns

import (
	"bufio"
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// fetchLines gets the URL on each line of its input, and prints status and body, or the error, as one quoted line.
func fetchLines(struct{}) error {
	client := http.Client{Transport: new(http.Transport), Timeout: time.Minute}
	lines := bufio.NewScanner(os.Stdin)
	for lines.Scan() {
		resp, err := client.Get(lines.Text())
		if err != nil {
			fmt.Printf("%q\n", err)
			continue
		}
		body, _ := io.ReadAll(resp.Body)
		_ = resp.Body.Close()
		fmt.Printf("%q\n", resp.Status+"\n"+string(body))
	}
	return lines.Err()
}

// browser returns a function that gets a URL from within host.
func browser(t *testing.T, host *harness.Host) func(url string) string {
	answers := make(chan string, 1)
	cmd := harness.Self(t, host, "fetch", struct{}{})
	cmd.Stdout = harness.Lines(func(line string) { answers <- line })
	p := harness.Launch(t, cmd)
	return func(url string) string {
		p.Type(url + "\n")
		text, _ := strconv.Unquote(strings.TrimSpace(testwait.Receive(t, url, answers)))
		return text
	}
}

var alertMinutes = flag.Bool("alert-minutes", false, "let the alerts wait as long as their rules say")

// Prometheus scrapes five agents, of which one is killed and one is partitioned. Minutes in the rules become seconds
// unless -alert-minutes is set.
func TestPrometheusAlerts(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	hosts, m := harness.Hosts(t, 6, "iptables", "prometheus"), newMachine(t)
	var agents []*harness.Agent
	var targets []string
	servers := strings.Join([]string{hosts[0].Name, hosts[1].Name, hosts[2].Name}, ",")
	for _, h := range hosts[:5] {
		m.Host = h
		m.Parley("ca", "issue", "--init", h.Name).End(0)
		agents = append(agents, m.Agent(h.Name, "--identity", h.Name, "--data-dir", h.Name+".data",
			"--bind", h.IP, "--retry-join", hosts[0].IP, "--monitor", h.IP+":7949", "--outbox-at", servers))
		targets = append(targets, h.IP+":7949")
	}
	rules, pending := readFile(t, "../../../deploy/prometheus/alerts.yml"), 2*time.Minute
	if !*alertMinutes {
		rules, pending = regexp.MustCompile(`(\d)m\b`).ReplaceAllString(rules, "${1}s"), 0
	}
	writeFile(t, m.Dir+"/alerts.yml", rules)
	writeFile(t, m.Dir+"/prometheus.yml", strings.NewReplacer("15s", "1s", "127.0.0.1:7949", strings.Join(targets, `", "`)).
		Replace(readFile(t, "../../../deploy/prometheus/prometheus.yml")))
	m.Host = hosts[5]
	prometheus := m.Start("prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--web.listen-address=127.0.0.1:9090")
	get := browser(t, hosts[5])

	// await waits until ok accepts the series of a query, each given as its alert name and instance.
	await := func(query string, ok func(series []string) bool) {
		t.Helper()
		var last string
		defer func() {
			if t.Failed() {
				t.Log(last)
			}
		}()
		prometheus.Until(query, harness.Paced(func() bool {
			last = get("http://127.0.0.1:9090/api/v1/query?query=" + url.QueryEscape(query))
			var answer struct {
				Data struct {
					Result []struct{ Metric map[string]string }
				}
			}
			if json.Unmarshal([]byte(strings.TrimPrefix(last, "200 OK")), &answer) != nil {
				return false
			}
			var series []string
			for _, r := range answer.Data.Result {
				series = append(series, r.Metric["alertname"]+" "+r.Metric["instance"])
			}
			slices.Sort(series)
			return ok(series)
		}))
	}
	await(`parley_members{status="alive"} == 5`, func(s []string) bool { return len(s) == 5 })
	await(`ALERTS`, func(s []string) bool { return len(s) == 0 })
	agents[1].Parley("tags", "set", "role=web").End(0)
	await(`parley_gossip_age_seconds_count > 0`, func(s []string) bool { return len(s) > 0 })

	agents[3].Kill()
	for _, h := range hosts[:4] {
		hosts[4].Drop(h, true)
		h.Drop(hosts[4], true)
	}
	time.Sleep(pending)
	await(`ALERTS{alertstate="firing"}`, func(s []string) bool {
		return slices.Equal(s, []string{
			"ParleyClusterSplit ", "ParleyMemberFailed ", "ParleyNodeCutOff " + targets[4], "ParleyNodeDown " + targets[3], "ParleyNodeIsolated " + targets[4],
		})
	})

	// Every dashboard query must return data once its "> 0" filter is removed.
	variables := strings.NewReplacer("$job", "parley", "$instance", targets[0], "$__rate_interval", "1m", " > 0", "")
	for _, name := range []string{"cluster", "node"} {
		var dashboard struct {
			Panels []struct{ Targets []struct{ Expr string } }
		}
		if err := json.Unmarshal([]byte(readFile(t, "../../../deploy/grafana/"+name+".json")), &dashboard); err != nil {
			t.Fatal(err)
		}
		for _, panel := range dashboard.Panels {
			for _, target := range panel.Targets {
				await(variables.Replace(target.Expr), func(s []string) bool { return len(s) > 0 })
			}
		}
	}
}
