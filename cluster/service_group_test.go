package cluster

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
)

// offering returns the records of count members that have two tags and two services.
func offering(count int) (records []*roster.Record) {
	for i := range count {
		md := wirefmt.Metadata{
			Name: fmt.Sprint("node", i), Instance: 1,
			Tags:     map[string]string{"role": "web", "zone": "a"},
			Services: map[string]string{"unicast-rep": ":7947", fmt.Sprint(GroupService, "pair", i/2): ":7946"},
		}
		records = append(records, roster.New(testRecord("", 1, 1, Alive).Addr, nil, md, nil))
	}
	return records
}

func TestGroupCallsDoNotVisitOtherMembers(t *testing.T) {
	calls := map[string]func(*Node){
		"GroupMembers":           func(n *Node) { _, _ = n.GroupMembers("@pair0") },
		"GroupMembers, if empty": func(n *Node) { _, _ = n.GroupMembers("@nobody") },
		"Expected":               func(n *Node) { friend.Of(n).Expected("@pair0", 0) },
	}
	for name, call := range calls {
		t.Run(name, func(t *testing.T) {
			n := listing(nil, offering(1000)...)
			if allocs := testing.AllocsPerRun(10, func() { call(n) }); allocs > 20 {
				t.Errorf("got %v allocations among 1,000 members, want at most 20", allocs)
			}
		})
	}
}

func TestGroupMembersReflectsChangesImmediately(t *testing.T) {
	simulated(t, func(t *testing.T) {
		w := newPKI(t)
		id := w.security(t, "self", pki.Leaf{}).Identity
		n := listing(id, w.record(t, "brief", pki.Leaf{Lifetime: time.Minute}))
		for _, name := range []string{"failed", "guest", "stolen", "web"} {
			n.roster.StoreLocked(w.record(t, name, pki.Leaf{}))
		}
		check := func(when string, want ...string) {
			t.Helper()
			for range 2 {
				got, err := n.GroupMembers("@role=web")
				if !slices.Equal(got, want) || errors.Is(err, ErrEmptyGroup) != (len(want) == 0) {
					t.Errorf("%s: got %q, %v, want %q", when, got, err, want)
				}
				clear(got) // the caller owns the result
			}
		}
		check("at first", "brief", "failed", "guest", "stolen", "web")
		n.roster.StoreLocked(n.table.Current("failed").With(roster.Failed))
		n.roster.Invalidate()
		check("after a failure", "brief", "guest", "stolen", "web")
		changeIdentity(t, id, pki.FileRevoked, "node:stolen\n")
		check("after a revocation", "brief", "guest", "web")
		changeIdentity(t, id, pki.FilePolicy, "node:brief enter @role=web\nnode:web enter @role=web\n")
		check("after a policy change", "brief", "web")
		time.Sleep(time.Minute + time.Nanosecond)
		check("after an expiry", "web")
		changeIdentity(t, id, pki.FilePolicy, "node:other enter @role=web\n")
		check("after the last member was excluded")
	})
}

func TestCallerOwnsTheResultOfMembers(t *testing.T) {
	records := offering(2)
	records[0].HomeList.Homes = []string{"home"}
	n := listing(nil, records...)
	members := n.Members()
	want := fmt.Sprint(members)
	for _, m := range members {
		m.Tags["role"], m.Services["unicast-rep"] = "changed", Endpoint{} // the node itself has no tags or services
		clear(m.Homes)
	}
	clear(members)
	if got := fmt.Sprint(n.Members()); got != want {
		t.Errorf("got  %s\nwant %s", got, want)
	}
}

func TestMembersConvertsAnUnchangedTableOnce(t *testing.T) {
	n := listing(nil, offering(1000)...)
	// Copying a member's two maps takes four allocations, and converting its record takes more.
	const most = 4*1000 + 50
	if allocs := testing.AllocsPerRun(5, func() { n.Members() }); allocs > most {
		t.Errorf("got %v allocations among 1,000 members, want at most %d", allocs, most)
	}
}

func TestMembersReflectsChangesImmediately(t *testing.T) {
	records := offering(4)
	n := listing(nil, records[1:]...)
	check := func(when string) {
		t.Helper()
		var want []Member
		for _, r := range n.roster.Sorted() {
			want = append(want, newMember(r))
		}
		if got := n.Members(); !reflect.DeepEqual(got, want) {
			t.Errorf("%s:\ngot  %v\nwant %v", when, got, want)
		}
	}
	check("at first")
	n.roster.StoreLocked(records[0])
	check("after a join")
	n.roster.StoreLocked(records[2].With(roster.Failed))
	check("after a failure")
	n.roster.RemoveLocked(n.table.Get(records[1].Key))
	check("after a removal")
}

func BenchmarkMembers(b *testing.B) {
	n := listing(nil, offering(1000)...)
	b.ReportAllocs()
	for b.Loop() {
		n.Members()
	}
}

func BenchmarkMembersAfterChange(b *testing.B) {
	n := listing(nil, offering(1000)...)
	b.ReportAllocs()
	for b.Loop() {
		n.roster.Invalidate()
		n.Members()
	}
}
