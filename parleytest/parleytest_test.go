package parleytest_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/unicast"
)

var accept = unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return nil, nil })

func TestFaults(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		start := func(name string) *parley.Node { return c.Start(parley.Config{Name: name, Handler: accept}) }
		a := start("a")
		start("b")
		start("c")
		for _, step := range []struct {
			name string
			do   func()
			want error
			via  string
		}{
			{"kill", func() { c.Kill("b") }, cluster.ErrFailed, ""},
			{"restart", func() { start("b") }, nil, ""},
			{"cut", func() { c.Cut("b") }, cluster.ErrFailed, ""},
			{"restart while partitioned", func() { c.Kill("b"); start("b") }, cluster.ErrFailed, ""},
			{"heal", c.Heal, nil, ""},
			{"cut one link", func() { c.CutLink("a", "b") }, nil, "c"},
			{"stop", func() { c.Heal(); c.Stop("b") }, cluster.ErrLeft, ""},
		} {
			step.do()
			c.Converge()
			var via string
			if err := a.Mail.Send(t.Context(), "b", "t", nil, unicast.ReportVia(&via)); !errors.Is(err, step.want) || via != step.via {
				t.Fatalf("after %s: %v via %q, want %v via %q", step.name, err, via, step.want, step.via)
			}
		}
	})
}

func TestSecured(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.NewSecured(t)
		a := c.Start(parley.Config{Name: "a"})
		for range 2 {
			c.Start(parley.Config{Name: "b", Handler: accept})
			if err := a.Mail.Send(t.Context(), "b", "t", nil); err != nil {
				t.Fatal(err)
			}
			if e, err := a.Cluster.Lookup("b", unicast.ServiceRep); err != nil || !strings.HasPrefix(e.URL, "tls+tcp://") {
				t.Fatalf("b is at %q (%v), want TLS", e.URL, err)
			}
			c.Kill("b")
		}
	})
}

func TestInRealTime(t *testing.T) {
	c := parleytest.New(t)
	a := c.Start(parley.Config{Name: "a"})
	c.Start(parley.Config{Name: "b", Handler: accept})
	if err := a.Mail.Send(t.Context(), "b", "t", nil); err != nil {
		t.Fatal(err)
	}
}
