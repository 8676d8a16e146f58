package queries

import (
	"fmt"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestParseTarget(t *testing.T) {
	for text, want := range map[string]Target{
		"*":                  {},
		"@web":               {Group: "@web"},
		"@zones=a,b":         {Group: "@zones=a,b"},
		"web2,web1,web2":     {Names: []string{"web2", "web1"}},
		"web1, web2\r\ndb\n": {Names: []string{"web1", "web2", "db"}},
	} {
		if got, err := ParseTarget(text); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("ParseTarget(%q) = %+v, %v; want %+v", text, got, err, want)
		}
	}
	var tooMany []string
	for i := range MaxNames + 1 {
		tooMany = append(tooMany, fmt.Sprint("node", i))
	}
	for _, text := range []string{"", " ,\n", "@", "role=web", "web*", "web1,*", "web1,@db", "@web,@db", strings.Join(tooMany, ",")} {
		if got, err := ParseTarget(text); err == nil {
			t.Errorf("ParseTarget(%.40q) = %+v, want an error", text, got)
		}
	}
}

func FuzzParseTarget(f *testing.F) {
	for _, text := range []string{"*", "@role=web", "a, b\n", ""} {
		fuzzing.Add(f, text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		got, err := ParseTarget(text)
		if err != nil {
			return
		}
		if isAll := got.Group == "" && got.Names == nil; isAll != (text == AllNodes) {
			t.Errorf("ParseTarget(%q) = %+v; only %q may select all nodes", text, got, AllNodes)
		}
		if slices.ContainsFunc(got.Names, func(name string) bool { return codec.ValidName(name) != nil }) {
			t.Errorf("ParseTarget(%q) has an invalid name: %q", text, got.Names)
		}
	})
}
