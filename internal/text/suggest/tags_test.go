package suggest

import (
	"slices"
	"testing"
)

func TestTags(t *testing.T) {
	for tag, want := range map[string][]string{
		"role=web,zone=a":          {"role=web", "zone=a"},
		"role=web, zone=a; rack=":  {"role=web", "zone=a", "rack="},
		"role=web k8s.io/zone=a":   {"role=web", "k8s.io/zone=a"},
		"zones=a,b,role=web":       {"zones=a,b", "role=web"},
		"role=web":                 nil,
		"zones=a,b":                nil,
		"dn=cn=a,ou=b":             nil,
		"url=http://host/?a=1&b=2": nil,
		"":                         nil,
	} {
		if got := Tags(tag); !slices.Equal(got, want) {
			t.Errorf("Tags(%q) = %q, want %q", tag, got, want)
		}
	}
}
