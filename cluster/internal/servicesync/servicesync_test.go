package servicesync

import (
	"fmt"
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestChangeLog(t *testing.T) {
	var own Own
	for i := range 3 * MaxChanges {
		own, _ = own.Change(wirefmt.Service{Name: fmt.Sprint("s", min(i, 100+i%10)), Endpoint: fmt.Sprint(":", 1+i)})
	}
	for back, want := range map[uint64]int{0: 0, 5: 5, MaxChanges: 10, MaxChanges + 1: own.Len()} {
		b, _ := own.Answer(wirefmt.ServiceQuery{Token: 1, Owner: 1, Since: own.Revision - back})
		if a, err := wirefmt.ParseServiceAnswer(b); err != nil || len(a.Services) != want || (a.Base == 0) != (back > MaxChanges) {
			t.Errorf("%d revisions behind: got %d services with base %d, %v; want %d services", back, len(a.Services), a.Base, err, want)
		}
	}
}

func FuzzAnswer(f *testing.F) {
	var all []wirefmt.Service
	for i := range wirefmt.MaxServices {
		all = append(all, wirefmt.Service{Name: fmt.Sprintf("%03x", i), Endpoint: ":1"})
	}
	for _, a := range []wirefmt.ServiceAnswer{
		{Total: 1, Services: all[:1]},
		{Base: 5, Total: 99, Services: []wirefmt.Service{{Name: "005"}}},
		{Base: 5, Total: len(all), Services: all[100:]},
	} {
		a.Token, a.Owner, a.Revision = 1, 7, 9
		b, err := a.Append(nil)
		if err != nil {
			f.Fatal(err)
		}
		fuzzing.Add(f, b)
	}
	owner := &roster.Record{Instance: 7, Revision: 9}
	owner.Fetched, _ = owner.Fetched.With(5, all[:100]...)
	f.Fuzz(func(t *testing.T, b []byte) {
		var set roster.Services
		var err error
		// A parsed service takes 32 bytes. The tree's nodes are half full, and grow by copying.
		fuzzing.AllocsWithin(t, 8*32*wirefmt.MaxServices+2*len(b), func() { set, _, err = (&Answer{Body: b}).Apply(owner) })
		if err == nil && set.Revision < 9 || owner.Fetched.Len() != 100 {
			t.Fatalf("got revision %d, %v; want an error or at least revision 9, and the owner's set unchanged", set.Revision, err)
		}
		for s := range set.All {
			if valid.Service(s.Name) != nil || codec.ValidEndpoint(s.Endpoint) != nil {
				t.Fatalf("stored the invalid service %q at %q", s.Name, s.Endpoint)
			}
		}
	})
}
