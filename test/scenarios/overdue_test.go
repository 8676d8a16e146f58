package scenarios

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// A live member whose services cannot be fetched keeps its keys.
func TestOwnerWhoseFetchIsOverdue(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		h := unicast.HandlerFunc(func(context.Context, unicast.Message) ([]byte, error) { return nil, nil })
		front := c.Start(parley.Config{Name: "front", Cluster: onDemand, Mail: unicast.Config{Relay: unicast.RelayOff}})
		informed := c.Start(parley.Config{Name: "informed"})
		startUnfetchedWorkers(t, c, h)
		keyOf := make(map[string]string) // by owner
		for i := range 20 {
			owner, err := informed.Mail.OwnerOf("@workers", fmt.Sprint(i))
			must(t, err)
			keyOf[owner] = fmt.Sprint(i)
		}
		send := func(key string, timeout time.Duration) (to string, err error) {
			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			err = front.Mail.Send(ctx, "@workers", "job", nil, unicast.Owner(key), unicast.ReportNode(&to))
			return to, err
		}
		c.CutLink("front", "w2")
		to, err := send(keyOf["w2"], 4*time.Second)
		if !errors.Is(err, cluster.ErrNotFetched) || !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), "w2") {
			t.Errorf("w2's key went to %q with error %v, want ErrNotFetched naming w2", to, err)
		}
		if owner, err := front.Mail.OwnerOf("@workers", keyOf["w2"]); !errors.Is(err, cluster.ErrNotFetched) {
			t.Errorf("OwnerOf(w2's key) = %q, %v; want ErrNotFetched", owner, err)
		}
		if to, err := send(keyOf["w1"], time.Second); to != "w1" {
			t.Errorf("w1's key went to %q with error %v, want w1", to, err)
		}
		must(t, front.Mail.Send(t.Context(), "@workers", "job", nil))
		c.Heal()
		if to, err := send(keyOf["w2"], time.Minute); to != "w2" {
			t.Errorf("after the fetch, w2's key went to %q with error %v, want w2", to, err)
		}
	})
}

// A survey reports a live node as missing if its services could not be fetched, because it may offer the name.
func TestSurveyNamesOverdueNode(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		front := c.Start(parley.Config{Name: "front", Cluster: onDemand})
		c.Start(parley.Config{Name: "witness"})
		w := c.Start(parley.Config{Name: "w", Cluster: onDemand})
		for i := range 20 {
			must(t, w.Cluster.Advertise(fmt.Sprintf("name-%d/respondent", i), ":1"))
		}
		time.Sleep(time.Minute)
		c.CutLink("front", "w")
		v, err := sp.NewSurveyor(c.SP("front", sp.Config{}))
		must(t, err)
		defer v.Close()
		must(t, v.Follow(front.Cluster, "name-19"))
		sv, err := v.Survey(t.Context(), nil)
		must(t, err)
		defer sv.Close()
		if m := sv.Missing(); len(m) != 1 || m[0].Node != "w" || !errors.Is(m[0].Err, sp.ErrNotSent) || !errors.Is(m[0].Err, cluster.ErrNotFetched) {
			t.Errorf("Missing() = %v, want only w, with ErrNotFetched", m)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := v.WaitConnected(ctx, 1); err == nil || !strings.Contains(err.Error(), "not been fetched") {
			t.Errorf("WaitConnected returned %v, want an error about the fetch", err)
		}
	})
}
