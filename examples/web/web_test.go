//go:build integration

package main

import (
	"io"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
)

// wantAnswers sends enough requests to reach each member. None may fail.
func wantAnswers(t *testing.T, client *parley.Node, want ...string) {
	t.Helper()
	answers := make(map[string]bool)
	for range 100 {
		answer, err := ask(client)
		if err != nil {
			t.Fatal(err)
		}
		answers[answer] = true
	}
	if got := slices.Sorted(maps.Keys(answers)); !slices.Equal(got, want) {
		t.Errorf("the answers are %q, want %q", got, want)
	}
}

func TestRequestsFollowTheGroup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.NewSecured(t)
		client := c.Start(parley.Config{Name: "client"})
		start := func(name string) {
			go run(c.Config(parley.Config{Name: name}), io.Discard)
			c.Converge()
			time.Sleep(5 * time.Second) // a member that refused a connection is tried last for this long
		}
		start("a")
		start("b")
		start("c")
		wantAnswers(t, client, "a greets client", "b greets client", "c greets client")

		c.Kill("a") // the client still lists it as alive
		wantAnswers(t, client, "b greets client", "c greets client")

		start("a")
		c.Stop("b")
		wantAnswers(t, client, "a greets client", "c greets client")

		c.Cut("c")
		c.Converge()
		wantAnswers(t, client, "a greets client")
		c.Kill("a") // otherwise both keep polling during the two minutes of cleanup
		c.Kill("c")
	})
}
