package unicast

import (
	"fmt"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/unicast/internal/jobs"
)

func numberedMembers(n int) (members []jobs.Member) {
	for i := range n {
		members = append(members, jobs.Member{Name: fmt.Sprint("node", i)})
	}
	return members
}

// Each owner is the member that the Owner option would choose if the earlier owners were gone.
func TestOwnersAreTheSuccessiveOwners(t *testing.T) {
	const size = 12
	g := newGroup("@cache", numberedMembers(size), nil, nil)
	for i := range 200 {
		key := fmt.Sprint("key", i)
		var want []string
		for rest := numberedMembers(size); len(rest) > 0; {
			first := jobs.Owner(rest, key)
			want = append(want, rest[first].Name)
			rest = slices.Delete(rest, first, first+1)
		}
		for n := -1; n <= size+1; n++ {
			if got := g.Owners(key, n); !slices.Equal(got, want[:min(max(n, 0), size)]) {
				t.Fatalf("%d owners of %s: got %v, want a prefix of %v", n, key, got, want)
			}
		}
		if owner, err := g.Owner(key); owner != want[0] {
			t.Fatalf("the owner of %s is %s (%v), want %s", key, owner, err, want[0])
		}
	}
}

func TestZeroGroup(t *testing.T) {
	var g Group
	if _, err := g.Owner("key"); err == nil || len(g.Members())+len(g.Owners("key", 1)) > 0 {
		t.Errorf("got members %v and error %v, want none and an error", g.Members(), err)
	}
}
