package main

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// start runs a node as main does, and returns its output.
func start(c *parleytest.Cluster, name string, work role) *harness.Buffer {
	out := new(harness.Buffer)
	go run(c.Config(parley.Config{Name: name}), work, out)
	c.Converge()
	return out
}

// awaitLines waits until out has count copies of lines.
func awaitLines(t *testing.T, out *harness.Buffer, count int, lines string) {
	t.Helper()
	testwait.For(t, lines, func() bool { return strings.Count(out.String(), lines) == count })
}

const (
	called   = "client checks\nclient watches\n"
	answered = "check: SERVING\nwatch: SERVING\n"
)

func TestClientFollowsTheGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.NewSecured(t)
		client := start(c, "client", watch)
		awaitLines(t, start(c, "a", serve), 1, called)
		awaitLines(t, client, 1, answered)

		c.Kill("a")
		awaitLines(t, client, 1, "lost: rpc error: code = Unavailable")
		awaitLines(t, start(c, "a", serve), 1, called)
		awaitLines(t, client, 2, answered)

		b := start(c, "b", serve)
		c.Stop("a")
		awaitLines(t, b, 1, called)
		awaitLines(t, client, 3, answered)
	})
}

func TestCallByName(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		a, b := start(c, "a", serve), start(c, "b", serve)
		conn, err := connect(c.Start(parley.Config{Name: "client"}), "b")
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		answer, err := healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{})
		if err != nil || answer.Status != healthpb.HealthCheckResponse_SERVING {
			t.Fatalf("got %v, %v; want SERVING", answer, err)
		}
		if a.String() != "" || b.String() != "client checks\n" {
			t.Errorf("a printed %q and b printed %q, want a check only on b", a, b)
		}
	})
}

func TestCallsAreSpreadOverTheGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.NewSecured(t)
		a, b := start(c, "a", serve), start(c, "b", serve)
		conn, err := connect(c.Start(parley.Config{Name: "client"}), group)
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		conn.Connect()
		call := func(times int) {
			time.Sleep(time.Second) // let the connections open
			for range times {
				if _, err := healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{}); err != nil {
					t.Fatal(err)
				}
			}
		}
		call(20)
		awaitLines(t, a, 10, "checks")
		awaitLines(t, b, 10, "checks")

		c.Kill("b")
		call(10)
		awaitLines(t, a, 20, "checks")

		time.Sleep(40 * time.Second) // long enough for gRPC's own backoff to grow
		b = start(c, "b", serve)
		call(20)
		awaitLines(t, b, 10, "checks")
	})
}
