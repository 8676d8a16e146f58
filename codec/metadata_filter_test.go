package codec

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"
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
			t.Errorf("%s is excluded", s.Name)
		}
	}
	for i := range 10000 {
		if f.MayHave(fmt.Sprint("other", i)) {
			passed++
		}
	}
	if passed > 400 {
		t.Errorf("%d of 10,000 other names pass", passed)
	}
	for limit := range 120 {
		m.SetFilter(slices.Values(services), len(services), limit)
		if b, _ := m.Append(nil); m.Filter != "" && (len(b) > limit || len(m.Filter) < 8) {
			t.Errorf("in %d bytes of room, a filter of %d makes %d", limit, len(m.Filter), len(b))
		}
	}
	if m.SetFilter(slices.Values(services), 129, MaxMetadata); m.Filter != "" || !m.Filter.MayHave("other") {
		t.Errorf("the filter of too many names is %q", m.Filter)
	}
}

// The first release lets an operator set the filter's tag.
func TestUserTagWithFilterKeyIsPreserved(t *testing.T) {
	for _, value := range []string{"", "yes", "1.", "1.AB", "2.AA", "AAAA"} {
		want := Metadata{Name: "a", Instance: 1, Revision: 1, Tags: map[string]string{filterTag: value}}
		m := want
		m.Filter = "\x01"
		b, err := m.Append(nil)
		if got, invalid := ParseMetadata(b); err != nil || invalid != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%q: %+v, %v, %v", value, got, err, invalid)
		}
	}
	m := Metadata{Name: "a", Instance: 1, Revision: 1, Filter: ServiceFilter(strings.Repeat("x", 95))}
	if _, err := m.Append(nil); !errors.As(err, new(*LimitError)) {
		t.Errorf("a filter that no tag holds: %v", err)
	}
}

// Peers would take such a tag for the filter, and miss the node's services.
func TestUserTagThatParsesAsFilterIsRejected(t *testing.T) {
	m := Metadata{Name: "a", Instance: 1, Tags: map[string]string{filterTag: "1.AAAA"}}
	if _, err := m.Append(nil); err != nil {
		t.Errorf("without further services: %v", err)
	}
	m.Revision = 1
	m.SetFilter(slices.Values([]Service{{Name: "orders"}}), 1, MaxMetadata)
	if b, err := m.Append(nil); !errors.As(err, new(*NameError)) {
		got, _ := ParseMetadata(b)
		t.Errorf("%v; peers may find the service: %t", err, got.Filter.MayHave("orders"))
	}
}
