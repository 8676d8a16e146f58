package roster

import (
	"errors"
	"net/netip"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/property"
	"pgregory.net/rapid"
)

// anyRecord is a record of one instance, with random local knowledge.
var anyRecord = rapid.Custom(func(t *rapid.T) *Record {
	r := testRecord("a", 1, 1, anyStatus.Draw(t, "status"))
	number := rapid.Uint64Range(0, 2)
	r.Since = time.Unix(int64(number.Draw(t, "since")), 0)
	r.Revision, r.Fetched.Revision = number.Draw(t, "revision"), number.Draw(t, "fetched")
	r.HomeList.Number = number.Draw(t, "homeList")
	for _, flag := range []*bool{&r.Leaf, &r.Observer, &r.Undated, &r.Forgotten, &r.Presumed, &r.Gossiped} {
		*flag = rapid.Bool().Draw(t, "flag")
	}
	if rapid.Bool().Draw(t, "isSigned") {
		r.Seal, r.CertificateErr = []byte("seal"), errExpired
	}
	if rapid.Bool().Draw(t, "startedElsewhere") {
		r.FirstAddr = netip.MustParseAddrPort("10.9.9.9:7946")
	}
	return r
})

var errExpired = errors.New("the certificate has expired")

func wantRecord(t *rapid.T, got *Record, want Record) {
	t.Helper()
	if !reflect.DeepEqual(*got, want) {
		t.Fatalf("got  %+v\nwant %+v", *got, want)
	}
}

func TestNewRecordInheritsOnlyWhatIsStillTrue(t *testing.T) {
	property.Check(t, 300, func(t *rapid.T) {
		r, previous := anyRecord.Draw(t, "record"), anyRecord.Draw(t, "previous")
		original, want := *r, *r
		if r.Status == previous.Status && r.Leaf == previous.Leaf {
			want.Since, want.Undated = previous.Since, previous.Undated
		}
		want.Forgotten = previous.Forgotten && !r.Alive()
		want.Gossiped = r.Gossiped || previous.Gossiped
		if r.Leaf && previous.Leaf {
			want.HomeList = previous.HomeList
		}
		if r.Revision > 0 {
			want.Fetched = previous.Fetched
		}
		wantRecord(t, r.Inherit(previous), want)
		wantRecord(t, r, original)
	})
}

func TestWithResetsFieldsOfPreviousStatus(t *testing.T) {
	property.Check(t, 100, func(t *rapid.T) {
		r, status := anyRecord.Draw(t, "record"), anyStatus.Draw(t, "status")
		before := time.Now()
		got, want := r.With(status), *r
		want.Status, want.Since, want.CertificateErr, want.Presumed, want.Undated = status, got.Since, nil, false, false
		if status == Alive {
			want.Forgotten = false
		}
		wantRecord(t, got, want)
		if got.KnownSince().Before(before) || r.KnownSince().IsZero() != r.Undated {
			t.Fatalf("KnownSince changed from %v to %v, want the former zero only if undated and the latter now", r.KnownSince(), got.KnownSince())
		}
	})
}

func TestOnlyALeafHasAHomeList(t *testing.T) {
	for isLeaf, want := range map[bool]uint64{true: 7, false: 0} {
		r := Record{Leaf: isLeaf}
		if got := r.WithHomeList(wire.HomeList{Number: 7}).HomeList.Number; got != want {
			t.Errorf("leaf %v: got the list %d, want %d", isLeaf, got, want)
		}
	}
}

func TestSignedRecordMustKeepItsFirstAddressAndRole(t *testing.T) {
	property.Check(t, 100, func(t *rapid.T) {
		r, known := anyRecord.Draw(t, "record"), anyRecord.Draw(t, "known")
		isConsistent := r.Seal == nil || r.FirstAddr == known.FirstAddr && r.Observer == known.Observer
		if got, gotUnknown := r.Contradicts(known), r.Contradicts(nil); got == isConsistent || gotUnknown {
			t.Fatalf("got %v, and %v without a known record; want %v and false", got, gotUnknown, !isConsistent)
		}
	})
}

func TestInstancesRankByEpochAndThenByNumber(t *testing.T) {
	ascending := []*Record{testRecord("a", 2, 1, Alive), testRecord("a", 3, 1, Alive), testRecord("a", 1, 2, Alive)}
	for i, a := range ascending {
		for j, b := range ascending {
			if got := a.Supersedes(b); got != (i > j) {
				t.Errorf("%s outranks %s: got %v, want %v", a.Key, b.Key, got, i > j)
			}
		}
	}
}

func TestHostsOfMetadataServicesAreCheckedOnce(t *testing.T) {
	hosts := &Hosts{Any: true}
	md := wirefmt.Metadata{Name: "a", Services: map[string]string{"far": "tcp://10.9.8.7:1"}}
	r := New(netip.MustParseAddrPort("10.0.0.1:7946"), nil, md, hosts)
	hosts.Any = false // a second check would fail
	if names := slices.Collect(r.ServiceNames); len(names) != 1 || r.Offer("far") == "" {
		t.Errorf("got services %q and the offer %q, want the service far", names, r.Offer("far"))
	}
}
