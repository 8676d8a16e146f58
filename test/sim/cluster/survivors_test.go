package cluster

import (
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/parleytest"
)

// Failed members still receive gossip for a while. They must not use up an update's limited number of transmissions.
func TestGossipReachesTheSurvivorAmongFailedMembers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		a, b := c.Start(parley.Config{Name: "a"}), c.Start(parley.Config{Name: "b"})
		doomed := []string{"c", "d", "e", "f", "g", "h", "i"}
		for _, name := range doomed {
			c.Start(parley.Config{Name: name})
		}
		for _, name := range doomed {
			c.Kill(name)
		}
		c.Converge()
		for i := range 12 {
			want := strconv.Itoa(i)
			if err := a.Cluster.SetTags(map[string]string{"change": want}); err != nil {
				t.Fatal(err)
			}
			time.Sleep(500 * time.Millisecond)
			if m, _ := b.Cluster.Member("a"); m.Tags["change"] != want {
				t.Fatalf("change %s has not arrived after two rounds of gossip", want)
			}
			time.Sleep(time.Second)
		}
	})
}
