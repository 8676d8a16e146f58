package rekey_test

import (
	"testing"
	"testing/synctest"
)

func TestLeavesAreQueriedOnlyIfMembersAreFew(t *testing.T) {
	for _, c := range []struct {
		members     []string
		askedLeaves int
	}{
		{[]string{"a", "b", "c", "d"}, 0},
		{[]string{"a", "b", "c"}, 1},
		{[]string{"a"}, 3},
	} {
		synctest.Test(t, func(t *testing.T) {
			leaves := []string{"leaf1", "leaf2", "leaf3", "leaf4", "leaf5", "leaf6"}
			w := newWorld(t, append(c.members, leaves...)...)
			for _, name := range []string{"a", "leaf1"} { // only node a adds to the count, because a leaf never queries other leaves
				if _, err := w.nodes[name].keys.CatchUp(t.Context()); err != nil {
					t.Fatal(err)
				}
			}
			asked := 0
			for _, name := range leaves {
				asked += w.nodes[name].fetched
			}
			if asked != c.askedLeaves {
				t.Errorf("with members %v: %d leaves were queried, want %d", c.members, asked, c.askedLeaves)
			}
			id, _, err := w.nodes["leaf1"].keys.Rotate(t.Context())
			if err != nil {
				t.Fatal(err)
			}
			w.want(t, []string{id}, append(c.members, leaves...)...)
		})
	}
}
