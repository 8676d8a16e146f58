package metrics

import (
	"context"
	"io/fs"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/promhttp"
)

// scraper returns a function that scrapes the collectors and returns the text. That function fails the test unless each
// string in want is the prefix of a line.
func scraper(t *testing.T, collectors ...prometheus.Collector) func(want ...string) string {
	registry := prometheus.NewPedanticRegistry()
	registry.MustRegister(collectors...)
	return func(want ...string) string {
		t.Helper()
		w := httptest.NewRecorder()
		promhttp.HandlerFor(registry, promhttp.HandlerOpts{}).ServeHTTP(w, httptest.NewRequest("GET", "/", nil))
		text := w.Body.String()
		if w.Code != 200 {
			t.Fatal(text)
		}
		for _, line := range want {
			if !strings.Contains(text, "\n"+line) {
				name, _, _ := strings.Cut(line, " ")
				t.Errorf("want a line %s, got %q", line, regexp.MustCompile(`(?m)^`+regexp.QuoteMeta(name)+`.*`).FindAllString(text, -1))
			}
		}
		return text
	}
}

func TestEveryFieldIsExportedOrExcused(t *testing.T) {
	seen := map[string]bool{
		"api.HTTPStats":   true, // see TestEveryHTTPFieldIsExported in package agent
		"inbox.Stats":     true, // converted to outbox.InboxStats, so the compiler checks that the fields are the same
		"share.Stats":     true, // converted to cluster.SharedStats in the same way
		"raftstore.Stats": true, // its sizes are exported through replication.Status
	}
	synctest.Test(t, func(t *testing.T) {
		node := parleytest.New(t).Start(parley.Config{Name: "a", DataDir: t.TempDir(), Handler: unicast.NewMux()})
		for _, table := range slices.Concat(Collector(node).(*collector).tables, PeerCollector(node).(*collector).tables) {
			for _, row := range table.Missing(seen) {
				t.Errorf("%T lacks a field. Add this line to its rows in metrics/table.go, or one that begins with excused:\n%s", table, row)
			}
		}
	})
	declaration := regexp.MustCompile(`(?m)^type ((?:[A-Z]\w*)?Stats) struct`)
	err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && path != ".." && (d.Name()[0] == '.' || slices.Contains([]string{"test", "testdata", "examples", "bench"}, d.Name())) {
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := os.ReadFile(path)
		if !strings.Contains(string(source), "Stats struct") {
			return err
		}
		for _, m := range declaration.FindAllStringSubmatch(string(source), -1) {
			if pkg := filepath.Base(filepath.Dir(path)); !seen[pkg+"."+m[1]] {
				t.Errorf("%s.%s is not exported. Add this line to Collector, and empty rows to metrics/table.go:\naddStats(c, \"parley_%[1]s_\", %[1]sRows, node.PART.Stats)", pkg, m[1])
			}
		}
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestCollector(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, c, mux := t.Context(), parleytest.New(t), unicast.NewMux()
		_ = mux.Func("slow", func(context.Context, unicast.Message) ([]byte, error) {
			time.Sleep(300 * time.Millisecond)
			return nil, nil
		})
		a := c.Start(parley.Config{Name: "a", DataDir: t.TempDir(), Mail: unicast.Config{InFlight: 5}})
		b := c.Start(parley.Config{Name: "b", Handler: mux})
		c.Converge()
		atA, atB, peers := scraper(t, Collector(a)), scraper(t, Collector(b)), scraper(t, PeerCollector(a))

		_ = a.Mail.Send(ctx, "b", `chosen"}`, nil)
		for range 4 {
			go a.Mail.Request(ctx, "b", "slow", []byte("hello"))
		}
		time.Sleep(200 * time.Millisecond)
		atA(`parley_limit{limit="calls_per_peer"} 5`, `parley_limit_used{limit="calls_per_peer"} 4`, `parley_limit_used{limit="members"} 2`)
		time.Sleep(3 * time.Second)
		atA(`parley_sent_total{kind="request",outcome="ok"} 4`, `parley_sent_total{kind="send",outcome="not_delivered"} 1`,
			`parley_sent_bytes_total{kind="request"} 20`, `parley_outbox_oldest_seconds 0`,
			`parley_send_seconds_bucket{kind="request",le="0.25"} 0`, `parley_send_seconds_bucket{kind="request",le="0.5"} 4`)
		text := atB(`parley_received_total{kind="send",result="no_listener"} 1`, `parley_handler_seconds_sum{kind="request"} 1.2`,
			`parley_endpoint_connections{endpoint="rep",state="open"} 1`, `parley_node_info{name="b"} 1`)
		if strings.Contains(text, "chosen") || strings.Contains(text, `"a"`) || strings.Contains(text, "parley_outbox") {
			t.Errorf("the metrics include a topic, a peer name, or an outbox that the node does not have:\n%s", text)
		}
		if text := peers(`parley_peer_connections{peer="b"} 1`, `parley_peer_rtt_seconds{peer="b"}`); strings.Contains(text, "_total") {
			t.Errorf("zero counters of a peer are exported:\n%s", text)
		}

		_ = mux.Func("broken", func(context.Context, unicast.Message) ([]byte, error) { return nil, os.ErrNotExist })
		for range 5 {
			_ = a.Mail.Send(ctx, "b", "broken", nil)
		}
		atB(`parley_handlers_troubled{trouble="failing"} 1`, `parley_handlers_troubled{trouble="crashing"} 0`)

		c.Kill("b")
		for range 2 {
			if _, err := a.Outbox.Put(ctx, "b", "slow", nil, outbox.Options{}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(30 * time.Second)
		}
		atA(`parley_members{status="failed"} 1`, `parley_outbox_messages{state="pending"} 2`, `parley_outbox_oldest_seconds 60`)
		c.Stop("a")
		atA(`parley_outbox_oldest_seconds NaN`)
	})
}

type fixedSocket sp.Stats

func (s fixedSocket) Stats() sp.Stats { return sp.Stats(s) }

func TestSocketCollector(t *testing.T) {
	scraper(t, SocketCollector("prices", fixedSocket{Skipped: 3}), SocketCollector("a\"\n", fixedSocket{Pipes: 2}))(
		`parley_socket_dropped_total{reason="skipped",socket="prices"} 3`, `parley_socket_connections{socket="a\"\n",state="open"} 2`)
}

// The go.mod of examples/embed lists every dependency that a service needs to embed a node.
func TestEmbeddingNeedsNoPrometheus(t *testing.T) {
	if mod, err := os.ReadFile("../examples/embed/go.mod"); err != nil || strings.Contains(string(mod), "prometheus") {
		t.Errorf("want a go.mod without Prometheus; got error %v and contents:\n%s", err, mod)
	}
}

func TestClusterCollector(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		bare := c.StartBare(cluster.Config{Name: "bare"})
		full := c.Start(parley.Config{Name: "full"})
		c.Converge()
		text := scraper(t, ClusterCollector(bare))(`parley_node_info{name="bare"} 1`, `parley_members{status="alive"} 2`, `parley_limit{limit="members"}`)
		all := scraper(t, Collector(full))()
		for line := range strings.Lines(text) {
			if strings.HasPrefix(line, "# TYPE") && !strings.Contains(all, line) {
				t.Errorf("Collector lacks %q", line)
			}
		}
	})
}
