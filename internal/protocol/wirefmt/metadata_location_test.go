package wirefmt

import (
	"errors"
	"net/netip"
	"reflect"
	"testing"

	"github.com/parley-mesh/parley/codec"
)

func TestLocationRoundTripsThroughTags(t *testing.T) {
	for _, m := range []Metadata{
		{Leaf: true},
		{Also: []netip.Addr{netip.MustParseAddr("192.0.2.1"), netip.MustParseAddr("2001:db8::1")}},
		{Tags: map[string]string{alsoTag: "10.0.0.1,10.0.0.2,10.0.0.3"}},
		{Tags: map[string]string{alsoTag: "10.0.0.1,"}},
		{Home: true, Tags: map[string]string{"role": "db"}},
		{At: netip.MustParseAddr("10.0.0.9")},
		{At: netip.MustParseAddr("2001:db8::1"), Home: true, Revision: 3},
		{Tags: map[string]string{homeTag: "/root", atTag: "noon"}},
		{Tags: map[string]string{atTag: "2001:DB8::1"}},
	} {
		m.Name, m.Instance = "n", 1
		b, err := m.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		if got, err := ParseMetadata(b); err != nil || !reflect.DeepEqual(got, m) {
			t.Errorf("round trip of %+v: got %+v, %v", m, got, err)
		}
	}
}

func TestUserTagsCannotForgeLocation(t *testing.T) {
	for _, m := range []Metadata{
		{Tags: map[string]string{homeTag: homeValue}},
		{Tags: map[string]string{alsoTag: "10.0.0.9"}},
		{Tags: map[string]string{atTag: "10.0.0.9"}},
		{Tags: map[string]string{homeTag: "/root"}, Home: true},
		{Tags: map[string]string{atTag: "noon"}, At: netip.MustParseAddr("10.0.0.9")},
	} {
		m.Name, m.Instance = "n", 1
		if _, err := m.Append(nil); !errors.As(err, new(*codec.NameError)) {
			t.Errorf("%+v: got %v, want a NameError", m, err)
		}
	}
}
