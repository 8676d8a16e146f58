//go:build integration

package released

import (
	"io"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/parley-mesh/parley/metrics"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// Dashboards and alerts select series by name and label, so every series of the release must still exist.
func TestMetricNames(t *testing.T) {
	t.Parallel()
	checkBreaks(t, "metric", missing(lines(latest.file(t, "metrics.txt")), metricNames(t)))
}

var (
	// valueOrBuild matches the value of a series, and the labels that differ between builds.
	valueOrBuild = regexp.MustCompile(` \S+$|\{go=.*`)
	description  = regexp.MustCompile(`fqName: "(\w+)".*variableLabels: (\{.*\})\}$`)
)

// metricNames returns the metric types and series of an idle agent that has every component enabled. Per-peer and
// per-socket metrics have no series on such an agent, so they are listed by name and label names instead.
func metricNames(t *testing.T) (names []string) {
	m := harness.NewMachine(t)
	m.Env = append(m.Env, "PARLEY_HTTP_TOKEN="+strings.Repeat("0123456789abcdef", 4))
	m.Parley("ca", "issue", "--init", "node1").End(0)
	a := m.Agent("node1", "--identity", "node1", "--data-dir", "data", "--group", "workers", "--outbox-at", "node1,node2,node3",
		"--http", "127.0.0.1:0", "--monitor", "127.0.0.1:0")
	for _, line := range lines(get(t, a.Await(`monitor +(http://\S+)\n`)[1]+"/metrics")) {
		switch {
		case strings.HasPrefix(line, "# TYPE parley_"):
			names = append(names, line)
		case strings.HasPrefix(line, "parley_") && !strings.Contains(line, "_bucket{"):
			names = append(names, valueOrBuild.ReplaceAllString(line, ""))
		}
	}

	descriptions := make(chan *prometheus.Desc)
	go func() {
		defer close(descriptions)
		metrics.PeerCollector(nil).Describe(descriptions)
		metrics.SocketCollector("", idleSocket{}).Describe(descriptions)
	}()
	for d := range descriptions {
		names = append(names, strings.Join(description.FindStringSubmatch(d.String())[1:], ""))
	}
	return slices.Compact(names)
}

type idleSocket struct{}

func (idleSocket) Stats() sp.Stats { return sp.Stats{} }

func get(t *testing.T, url string) []byte {
	request, err := http.NewRequestWithContext(t.Context(), "GET", url, nil)
	check(t, err)
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	check(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	check(t, err)
	return body
}
