//go:build integration

package released

import (
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// Releases before 0.3 reject a node's metadata, or its entire service set, if any URL has a scheme other than tcp or
// tls+tcp. A current node therefore hides such URLs from them, and they still see its other services.
func TestNewURLSchemesAreHiddenFromReleasedNodes(t *testing.T) {
	needHistory(t)
	t.Parallel()
	eachReleaseBefore(t, v03, func(t *testing.T, r release) {
		m, program := newMachine(t, "shop"), r.build(t)
		m.Start(program, "ca", "init").End(0)
		m.Start(program, "ca", "issue", "old", "new", "service").End(0)
		old := startAgent(m, program, "old")
		today := startAgent(m, harness.Build(t), "new", "--join", old.addr, "--endpoints", "example.com")

		node, err := parley.Start(parley.Config{
			Name: "service", Bind: "127.0.0.1:0", Identity: filepath.Join(m.Dir, "service"),
			Logger: slog.New(slog.DiscardHandler), Cluster: cluster.Config{Cluster: "shop"},
		})
		check(t, err)
		defer node.Close()
		advertise := func(service, endpoint string) { check(t, node.Cluster.Advertise(service, endpoint)) }
		// awaitView waits until the released node's member list contains has and does not contain lacks.
		awaitView := func(has, lacks string) {
			old.Until("it lists "+has+" and not "+lacks, harness.Paced(func() bool {
				members := old.command("members", "--json").End(0)
				return strings.Contains(members, has) && !strings.Contains(members, lacks)
			}))
		}

		// None of these services is visible to the released node, so at first it receives an empty service set.
		advertise("web", "https://0.0.0.0/v1")
		advertise("db", "0.0.0.0:5432")
		advertise("site", "https://www.example.com")
		check(t, node.Cluster.JoinWait(t.Context(), old.addr))
		awaitView(`"service"`, `"web"`)
		old.command("ping", "--wait", "--count", "1", "service").End(0)

		// These names are too long for the node metadata, so they go into the same service set as the hidden URLs.
		kept, changing := strings.Repeat("k", 60)+"/x", strings.Repeat("c", 60)+"/x"
		advertise(kept, "tcp://0.0.0.0:7001")
		advertise(changing, "tcp://0.0.0.0:7002")
		awaitView("tcp://127.0.0.1:7002", `"web"`)
		advertise(changing, "grpc://0.0.0.0:7002")
		awaitView("tcp://127.0.0.1:7001", changing)
		advertise("web", "tcp://0.0.0.0:7003")
		awaitView("tcp://127.0.0.1:7003", changing)
		old.command("ping", "--count", "1", "service").End(0)
		if strings.Contains(old.Err(), "WARN") {
			t.Errorf("the released node logged a warning:\n%s", old.Err())
		}

		today.awaitMembers("grpc://127.0.0.1:7002")
		contains(t, today.command("addr", "service", "db").End(0), "127.0.0.1:5432")
		contains(t, today.command("addr", "service", "site").End(0), "https://www.example.com")
	})
}
