package parleytest_test

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/parleytest"
)

func TestLeaves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.NewSecured(t)
		start := func(name string) *parley.Node { return c.Start(parley.Config{Name: name, Handler: accept}) }
		server := start("server")
		c.SetDialable("a", false)
		c.SetDialable("b", false)
		a := start("a")
		start("b")
		for _, step := range []struct {
			name string
			do   func()
			want error
		}{
			{"start", func() {}, nil},
			{"kill", func() { c.Kill("b") }, cluster.ErrFailed},
			{"restart", func() { start("b") }, nil},
			{"cut both from their home", func() { c.Cut("a", "b") }, cluster.ErrFailed},
			{"heal", c.Heal, nil},
		} {
			step.do()
			c.Converge()
			if err := a.Mail.Send(t.Context(), "b", "t", nil); !errors.Is(err, step.want) {
				t.Fatalf("after %s: %v, want %v", step.name, err, step.want)
			}
		}
		if !server.Cluster.IsLeaf("a") || !server.Cluster.IsLeaf("b") {
			t.Fatalf("a and b are not both leaves: %v", server.Cluster.Members())
		}

		c.SetDialable("a", true)
		testwait.For(t, "a becomes a member", func() bool { return !server.Cluster.IsLeaf("a") })
		c.Converge()
		if err := server.Mail.Send(t.Context(), "a", "t", nil); err != nil {
			t.Fatal(err)
		}
	})
}

func TestUndialableWithoutIdentity(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		c.Start(parley.Config{Name: "server"})
		c.SetDialable("laptop", false)
		laptop, err := parley.Start(c.Config(parley.Config{Name: "laptop"}))
		if err != nil {
			t.Fatal(err)
		}
		defer laptop.Close()
		if err := laptop.Join(t.Context()); !errors.Is(err, cluster.ErrUnreachableFrom) {
			t.Fatalf("Join returned %v, want ErrUnreachableFrom", err)
		}
	})
}
