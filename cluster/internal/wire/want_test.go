package wire

import (
	"bytes"
	"encoding/hex"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func wantFormats() map[string]format {
	return map[string]format{
		"want": {Want{7, []Selector{{SelectName, "a"}, {SelectAll, ""}}, []Selector{{SelectTag, "k=v"}}}, parser(ParseWant),
			"0000000000000007" + "0002" + "02000161" + "010000" + "0001" + "0400036b3d76"},
		"answer":    {Answer{7, 258, 1, 2}, parser(ParseAnswer), "0000000000000007" + "00000102" + "00000001" + "00000002"},
		"site":      {Site{"a", 7}, parser(ParseSite), "0161" + "0000000000000007"},
		"neighbors": {Neighbors{"a", "b"}, parser(ParseNeighbors), "02" + "0161" + "0162"},
	}
}

func TestFormatsOfWants(t *testing.T) {
	for name, f := range wantFormats() {
		b := f.value.Append(nil)
		if got := hex.EncodeToString(b); got != f.hex {
			t.Errorf("%s is written as %s, want %s", name, got, f.hex)
		}
		if got, err := f.parse(append(b, "a later field"...)); err != nil || !reflect.DeepEqual(got, f.value) {
			t.Errorf("%s: parsed %+v, %v; want %+v", name, got, err, f.value)
		}
		for n := range len(b) {
			if _, err := f.parse(b[:n]); err == nil {
				t.Errorf("%d of %d bytes of %s are accepted", n, len(b), name)
			}
		}
	}
}

func TestLimitsOfWants(t *testing.T) {
	for name, want := range map[string]Want{
		"many selectors": {Add: make([]Selector, MaxSelectors+1)},
		"long text":      {Add: []Selector{{SelectTag, strings.Repeat("x", MaxSelectorText+1)}, {}}},
	} {
		if _, err := ParseWant(want.Append(nil)); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
	if _, err := ParseNeighbors(Neighbors(slices.Repeat([]string{"a"}, MaxNeighbors+1)).Append(nil)); err == nil {
		t.Error("too many neighbors are accepted")
	}
	largest := Want{Add: slices.Repeat([]Selector{{SelectName, strings.Repeat("x", MaxSelectorText)}}, MaxSelectors/2+1)}
	if size := len(largest.Append(nil)); size > MaxFrame {
		t.Errorf("a client's selectors take %d bytes, and a frame holds %d", size, MaxFrame)
	}
}

func FuzzWants(f *testing.F) {
	for _, format := range wantFormats() {
		fuzzing.Add(f, format.value.Append(nil))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		for name, format := range wantFormats() {
			if value, err := format.parse(b); err == nil && !bytes.HasPrefix(b, value.Append(nil)) {
				t.Errorf("%x parsed as the %s %+v, which encodes differently", b, name, value)
			}
		}
	})
}
