package wire

import (
	"encoding/hex"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/wiring"
)

func topicFormats() map[string]format {
	node := wiring.TopicInstance{Name: "a", ID: 7}
	const nodeHex, one, two = "0161" + "0000000000000007", "0000000000000001", "0000000000000002"
	return map[string]format{
		"declaration": {Declaration{node, 1, false, time.Second, 2, map[string]uint64{"b": 1, "c*": 2}, []string{"d", "e"}}, parser(ParseDeclaration),
			nodeHex + one + "00" + "03e8" + two + "0002" + "0162" + one + "02632a" + two + "0002" + "0164" + "0165"},
		"opaque": {Declaration{Node: node, Version: 1, IsOpaque: true, Revision: 2}, parser(ParseDeclaration),
			nodeHex + one + "01" + "0000" + two + "0000" + "0000"},
		"subscribers": {Subscribers{{node, 2}}, parser(ParseSubscribers), "0001" + nodeHex + two},
		"find": {Find{1, wiring.TopicQuery{Patterns: []string{"*"}, Undeclared: true, Timeout: time.Second}}, parser(ParseFind),
			one + "03e8" + "01" + "0001" + "012a"},
		"found": {FindResult{1, true, time.Second, []wiring.TopicInstance{node}, []string{"b"}, []string{"c"}}, parser(ParseFindResult),
			one + "01" + "03e8" + "0001" + nodeHex + "0001" + "0162" + "0001" + "0163"},
		"barrier": {Barrier(2), parser(ParseBarrier), two},
		"status":  {TopicStatus{HasOpaqueNodes: true}, parser(ParseTopicStatus), "0001"},
	}
}

func TestFormatsOfTopicFrames(t *testing.T) {
	for name, f := range topicFormats() {
		b := f.value.Append(nil)
		if got := hex.EncodeToString(b); got != f.hex {
			t.Errorf("%s is %s, want %s", name, got, f.hex)
		}
		if got, err := f.parse(append(b, "a later field"...)); err != nil || !reflect.DeepEqual(got, f.value) {
			t.Errorf("%s: parsed %+v, %v; want %+v", name, got, err, f.value)
		}
		for n := range len(b) {
			if _, err := f.parse(b[:n]); err == nil {
				t.Errorf("the first %d bytes of %s are accepted", n, name)
			}
		}
	}
}

func TestDeclarationIsBounded(t *testing.T) {
	topics := func(count, padding int) (all []string) {
		for i := range count {
			all = append(all, fmt.Sprintf("%05d%s", i, strings.Repeat("x", padding)))
		}
		return all
	}
	patterns := make(map[string]uint64)
	for _, p := range topics(wiring.MaxDeclaredPatterns+1, 0) {
		patterns[p] = 1
	}
	for name, d := range map[string]Declaration{
		"too many patterns": {Patterns: patterns},
		"too many topics":   {Topics: topics(wiring.MaxDeclaredTopics+1, 0)},
		"too many bytes":    {Topics: topics(wiring.MaxDeclaredBytes/200+1, 195)},
		"unsorted topics":   {Topics: []string{"b", "a"}},
		"a misplaced star":  {Patterns: map[string]uint64{"a*b": 1}},
	} {
		d.Node.Name = "a"
		if _, err := ParseDeclaration(d.Append(nil)); err == nil {
			t.Errorf("a declaration with %s is accepted", name)
		}
	}
}

func FuzzTopicFrames(f *testing.F) {
	formats := topicFormats()
	for _, name := range []string{"declaration", "subscribers", "find", "found"} {
		fuzzing.Add(f, formats[name].value.Append(nil))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		for name, format := range formats {
			var value encoder
			var err error
			fuzzing.AllocsWithin(t, 2*len(b)+64<<10, func() { value, err = format.parse(b) })
			if err != nil {
				continue
			}
			if again, err := format.parse(value.Append(nil)); err != nil || !reflect.DeepEqual(again, value) {
				t.Errorf("%s %+v is read back as %+v, %v", name, value, again, err)
			}
		}
	})
}
