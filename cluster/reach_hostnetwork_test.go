package cluster

import "testing"

func TestHostNetworkPassesOnOnlyChanges(t *testing.T) {
	h := &hostNetwork{node: new(Node)}
	for i, step := range []struct {
		description []string
		isChange    bool
	}{
		{[]string{"cable"}, true},
		{[]string{"cable"}, false},
		{[]string{"radio"}, true},
		{nil, true},
		{nil, true},
	} {
		h.node.homes = newHomes(h.node)
		h.noteReport(step.description)
		if endsRest := !h.node.homes.eagerUntil.IsZero(); endsRest != step.isChange {
			t.Errorf("step %d ends a rest: %v", i, endsRest)
		}
	}
}
