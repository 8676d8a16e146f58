package wirefmt

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/codec"
)

func TestServiceFilter(t *testing.T) {
	var services []Service
	for i := range 32 {
		services = append(services, Service{Name: fmt.Sprint("name", i, "/pub")})
	}
	m := Metadata{Name: "a", Instance: 1, Revision: 1}
	m.SetFilter(slices.Values(services), len(services), MaxMetadata)
	f, passed := m.Filter, 0
	for _, s := range services {
		if !f.MayHave(s.Name) {
			t.Errorf("the filter excludes %s, which was added to it", s.Name)
		}
	}
	for i := range 10000 {
		if f.MayHave(fmt.Sprint("other", i)) {
			passed++
		}
	}
	if passed > 400 {
		t.Errorf("got %d false positives in 10,000 names, want at most 400", passed)
	}
	for limit := range 120 {
		m.SetFilter(slices.Values(services), len(services), limit)
		if b, _ := m.Append(nil); m.Filter != "" && (len(b) > limit || len(m.Filter) < 8) {
			t.Errorf("limit %d: got a filter of %d bytes in metadata of %d, want at least 8 bytes within the limit", limit, len(m.Filter), len(b))
		}
	}
	if m.SetFilter(slices.Values(services), 129, MaxMetadata); m.Filter != "" || !m.Filter.MayHave("other") {
		t.Errorf("got filter %q for too many names, want an empty filter that matches everything", m.Filter)
	}
}

// The first release lets an operator set a tag whose key is filterTag. Such a tag must survive a round trip.
func TestUserTagWithFilterKeyIsPreserved(t *testing.T) {
	for _, value := range []string{"", "yes", "1.", "1.AB", "2.AA", "AAAA"} {
		want := Metadata{Name: "a", Instance: 1, Revision: 1, Tags: map[string]string{filterTag: value}}
		m := want
		m.Filter = "\x01"
		b, err := m.Append(nil)
		if got, invalid := ParseMetadata(b); err != nil || invalid != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: got %+v, Append error %v, parse error %v; want %+v", value, got, err, invalid, want)
		}
	}
	m := Metadata{Name: "a", Instance: 1, Revision: 1, Filter: ServiceFilter(strings.Repeat("x", 95))}
	if _, err := m.Append(nil); !errors.As(err, new(*codec.LimitError)) {
		t.Errorf("filter too long for a tag: got %v, want a LimitError", err)
	}
}

// Append rejects a user's tag that parses as a service filter, because peers would use it as one and miss the node's
// services.
func TestUserTagThatParsesAsFilterIsRejected(t *testing.T) {
	m := Metadata{Name: "a", Instance: 1, Tags: map[string]string{filterTag: "1.AAAA"}}
	if _, err := m.Append(nil); err != nil {
		t.Errorf("without a service revision: got %v, want nil", err)
	}
	m.Revision = 1
	m.SetFilter(slices.Values([]Service{{Name: "orders"}}), 1, MaxMetadata)
	if b, err := m.Append(nil); !errors.As(err, new(*codec.NameError)) {
		got, _ := ParseMetadata(b)
		t.Errorf("got %v, want a NameError (peers may find the service: %t)", err, got.Filter.MayHave("orders"))
	}
}
