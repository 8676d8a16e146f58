package pubsub

import (
	"encoding/hex"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/fuzzing"
	"github.com/parley-mesh/parley/internal/pattern"
)

func sampleCall() []byte {
	b := appendBody((&head{topic: "a.b", ack: 4, through: 5}).append(appendCall(nil, opBatch, 1, 2, 3), 1), []byte("hi"))
	return (&head{kind: runGap}).append(b, 7)
}

func sampleInterest() []byte {
	return (&interest{9, 100, map[selector]uint64{{"a.*", "@g"}: 8}, testimony{doubtUnsteady, []instance{{"n", 7}}}}).encode()
}

func TestWireFormatIsStable(t *testing.T) {
	for want, got := range map[string][]byte{
		"01 04 0000000000000001 0000000000000002 0000000000000003 00 03612e62 0000 040005 00000001 026869 02 00 0000 000000 00000007": sampleCall(),
		"09 64 01 03612e2a 024067 08 02 016e 0000000000000007":                                                                        sampleInterest(),
		"05 02 016e 0000000000000007": encodePublishers(5, testimony{doubtUnsteady, []instance{{"n", 7}}}, 100),
		"05 01":                       encodePublishers(5, testimony{0, []instance{{"n", 7}}}, 11),
	} {
		if hex.EncodeToString(got) != strings.ReplaceAll(want, " ", "") {
			t.Errorf("got %x, want %s", got, want)
		}
	}
}

func FuzzWire(f *testing.F) {
	for _, b := range [][]byte{sampleCall(), sampleInterest()} {
		for n := len(b); n > 0; n -= 3 {
			fuzzing.Add(f, b[:n])
		}
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		if in, err := parseInterest(b); err == nil {
			again, err := parseInterest(in.encode())
			if err != nil || !maps.Equal(in.selectors, again.selectors) || !slices.Equal(in.newcomers.named, again.newcomers.named) {
				t.Errorf("%v became %v, %v", in, again, err)
			}
		}
		if leased, _, _ := parsePublishers(b); leased < 0 || leased > leaseTime {
			t.Errorf("a lease of %v", leased)
		}
		c, err := parseCall(b)
		if err != nil {
			return
		}
		for _, r := range c.runs {
			n := 0
			for rest := r.bodies; len(rest) > 0; n++ {
				_, rest = cutBody(rest)
			}
			if r.kind != runGap && n != r.count {
				t.Errorf("%d bodies in a run of %d", n, r.count)
			}
		}
	})
}

func FuzzPattern(f *testing.F) {
	for _, p := range []string{"*", "a.*", "a*", "a.*.c", "*.*", "*.b.*", "a.b", "a.>", "a.+.c", "a/+/c"} {
		for _, topic := range []string{"a", "a.b", "a..c", "a.b.c", "a.b.b.c"} {
			fuzzing.Add(f, p, topic)
		}
	}
	f.Fuzz(func(t *testing.T, p, topic string) {
		if checkText(p) != nil || pattern.Check(p) != nil || checkText(topic) != nil {
			return
		}
		if err := CheckPattern(pattern.Translate(p)); err != nil {
			t.Errorf("the advice for %q: %v", p, err)
		}
		head, open := strings.CutSuffix(p, "*")
		expr := "^" + strings.ReplaceAll(regexp.QuoteMeta(head), `\*`, `[^.]*`)
		if !open {
			expr += "$"
		}
		var index pattern.Index[int]
		index.Add(p, 1)
		if got := len(slices.Collect(index.Matching(topic))) == 1; got != regexp.MustCompile(expr).MatchString(topic) {
			t.Errorf("%q matches %q: %v", p, topic, got)
		}
	})
}
