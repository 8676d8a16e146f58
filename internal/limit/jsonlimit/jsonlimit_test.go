package jsonlimit

import (
	"strings"
	"testing"
)

func TestLimits(t *testing.T) {
	nested := func(n int) string { return strings.Repeat(`{"a":[`, n/2) + strings.Repeat("]}", n/2) }
	list := func(n int) string { return "[" + strings.Repeat("0,", n-1) + "0]" }
	for _, c := range []struct {
		text string
		want error
	}{
		{``, nil},
		{nested(maxDepth), nil},
		{nested(maxDepth + 2), errDepth},
		{"[" + strings.Repeat("{},", 100) + "{}]", nil},
		{list(maxMembers), nil},
		{list(maxMembers + 1), errMembers},
		{`"` + strings.Repeat("[,", 1000) + `"`, nil},
		{`"\"` + strings.Repeat("[,", 1000) + `\\"`, nil},
		{`["\\",` + strings.Repeat("[", 1000), errDepth},
		{`{"` + strings.Repeat("k", maxKey) + `":"` + strings.Repeat(":", 2*maxKey) + `"}`, nil},
		{`{"` + strings.Repeat("k", maxKey+1) + `" :1}`, errKey},
		{"\"\xff\"", errUTF8},
		{`"\`, nil},
	} {
		if err := Check([]byte(c.text)); err != c.want {
			t.Errorf("%.40s: got %v, want %v", c.text, err, c.want)
		}
	}
}
