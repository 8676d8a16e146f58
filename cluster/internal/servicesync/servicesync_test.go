package servicesync

import (
	"fmt"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestChangeLog(t *testing.T) {
	var own Own
	for i := range 3 * MaxChanges {
		own, _ = own.Change(codec.Service{Name: fmt.Sprint("s", min(i, 100+i%10)), Endpoint: fmt.Sprint(":", 1+i)})
	}
	for back, want := range map[uint64]int{0: 0, 5: 5, MaxChanges: 10, MaxChanges + 1: own.Len()} {
		b, _ := own.Answer(codec.ServiceQuery{Token: 1, Owner: 1, Since: own.Revision - back})
		if a, err := codec.ParseServiceAnswer(b); err != nil || len(a.Services) != want || (a.Base == 0) != (back > MaxChanges) {
			t.Errorf("%d revisions behind: got %d services with base %d, %v; want %d services", back, len(a.Services), a.Base, err, want)
		}
	}
}

// A node of an older release sees a service as withdrawn once the service has moved to a URL of another protocol.
func TestAnswerToAnEarlierRelease(t *testing.T) {
	const earlier = 7
	kept := codec.Service{Name: "kept", Endpoint: "tls+tcp://[2001:db8:1111:2222:3333:4444:5555:6666]:41234"}
	web := codec.Service{Name: "web", Endpoint: "http://10.0.0.5"}
	own, _ := Own{}.Change(kept, codec.Service{Name: web.Name, Endpoint: ":80"}, web)
	for _, row := range []struct {
		from, since uint64
		total       int
		want        []codec.Service
	}{
		{wire.NewInstance(), 0, 2, []codec.Service{kept, web}},
		{earlier, 0, 1, []codec.Service{kept}},
		{earlier, 2, 1, []codec.Service{{Name: web.Name}}},
	} {
		b, _ := own.Answer(codec.ServiceQuery{Token: 1, Owner: 1, Since: row.since, FromInstance: row.from})
		if a, err := codec.ParseServiceAnswer(b); err != nil || a.Total != row.total || !slices.Equal(a.Services, row.want) {
			t.Errorf("instance %x since %d: got %+v, %v; want total %d and %v", row.from, row.since, a, err, row.total, row.want)
		}
	}
}

func FuzzAnswer(f *testing.F) {
	var all []codec.Service
	for i := range codec.MaxServices {
		all = append(all, codec.Service{Name: fmt.Sprintf("%03x", i), Endpoint: ":1"})
	}
	for _, a := range []codec.ServiceAnswer{
		{Total: 1, Services: all[:1]},
		{Base: 5, Total: 99, Services: []codec.Service{{Name: "005"}}},
		{Base: 5, Total: len(all), Services: all[100:]},
	} {
		a.Token, a.Owner, a.Revision = 1, 7, 9
		b, err := a.Append(nil)
		if err != nil {
			f.Fatal(err)
		}
		fuzzing.Add(f, b)
	}
	owner := &roster.Record{Metadata: codec.Metadata{Instance: 7, Revision: 9}}
	owner.Fetched, _ = owner.Fetched.With(5, all[:100]...)
	f.Fuzz(func(t *testing.T, b []byte) {
		var set roster.Services
		var err error
		// A parsed service takes 32 bytes. The tree's nodes are half full, and grow by copying.
		fuzzing.AllocsWithin(t, 8*32*codec.MaxServices+2*len(b), func() { set, _, err = (&Answer{Body: b}).Apply(owner) })
		if err == nil && set.Revision < 9 || owner.Fetched.Len() != 100 {
			t.Fatalf("got revision %d, %v; want an error or at least revision 9, and the owner's set unchanged", set.Revision, err)
		}
		for s := range set.All {
			if codec.ValidService(s.Name) != nil || codec.ValidEndpoint(s.Endpoint) != nil {
				t.Fatalf("stored the invalid service %q at %q", s.Name, s.Endpoint)
			}
		}
	})
}
