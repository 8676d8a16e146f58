package charter

import (
	"encoding/hex"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestDeltaEqualsTheWholeEdition(t *testing.T) {
	checkProperty(t, 40, func(t *rapid.T) {
		d := NewEditor(newAuthority())
		server := merged(d.State(), editionBy(d, drawCharter(t, 20)))
		var earlier []*State
		for range rapid.IntRange(1, 5).Draw(t, "editions") {
			c := mergeCharters(server.Charter(), drawCharter(t, 3))
			c.Stamp = server.Charter().Stamp + 1
			earlier, server = append(earlier, server), merged(server, editionBy(d, c))
		}
		wantEqual(t, "stored history", parseHistory(server.history.encode()), server.history)

		var digests []Digest
		for _, leaf := range earlier {
			digests = slices.Insert(digests, 0, leaf.Digest())
			b, before := must(ParseBundle(Bundle{Delta: server.DeltaFrom(leaf.Digest())}.Encode())), snapshotOf(leaf)
			got, _, err := leaf.Merge(b)
			wantEqual(t, "error", err, nil)
			wantEqual(t, "editions", jsonOf(got.MissingFrom(nil)), jsonOf(server.MissingFrom(nil)))
			wantEqual(t, "charter", jsonOf(got.Charter()), jsonOf(server.Charter()))
			wantEqual(t, "the earlier state", snapshotOf(leaf), before)
			wantEqual(t, "entries of the delta", string(b.Delta.Entries), jsonOf(difference(leaf.Charter(), server.Charter())))
			wantEqual(t, "error of a repeated delta", wantNoEffect(t, got, b), nil)
			if first := earlier[0].Digest(); leaf != earlier[0] {
				wantEqual(t, "error of an outdated delta", wantNoEffect(t, server, Bundle{Delta: leaf.DeltaFrom(first)}), nil)
			}
		}
		wantEqual(t, "predecessors", server.Predecessors(2), digests[:min(2, len(digests))])
		wantEqual(t, "delta for an unknown state", server.DeltaFrom(Digest{}), nil)
	})
}

// difference is the model of a delta: the later charter without the parts that are unchanged.
func difference(before, after *Charter) *Charter {
	c := mergeCharters(after)
	maps.DeleteFunc(c.Grants, func(id ID, g Grant) bool { return jsonOf(g) == jsonOf(before.Grants[id]) })
	maps.DeleteFunc(c.Revoked, func(name string, stamp Stamp) bool { return stamp == before.Revoked[name] })
	if jsonOf(c.Policy) == jsonOf(before.Policy) {
		c.Policy = Policy{}
	}
	if jsonOf([]any{c.Serials, c.Copies, c.Trusted}) == jsonOf([]any{before.Serials, before.Copies, before.Trusted}) {
		c.Serials, c.Copies, c.Trusted = nil, nil, nil
	}
	return c
}

func TestForksAndHandoversNeedWholeEditions(t *testing.T) {
	w := newTestCluster(t)
	first := w.node(signed(w.editor))
	other := w.copy()
	check(other.Revoke("a"))
	check(w.editor.Revoke("b"))
	forked := merged(first, signed(other), signed(w.editor))
	if !forked.Forked() || forked.DeltaFrom(first.Digest()) != nil {
		t.Fatal("a forked state offers a delta")
	}
	check(w.editor.Merge(forked.MissingFrom(nil).Encode()))
	united := merged(forked, signed(w.editor))
	for _, leaf := range []*State{first, forked} {
		if merged(leaf, Bundle{Delta: united.DeltaFrom(leaf.Digest())}).Digest() != united.Digest() {
			t.Error("no delta leads to the edition that merges the forks")
		}
	}
	check(w.editor.HandOver(newAuthority()))
	if merged(united, signed(w.editor)).DeltaFrom(united.Digest()) != nil {
		t.Error("a delta crosses a handover")
	}
}

func TestHistoryIsBounded(t *testing.T) {
	w := newTestCluster(t)
	s := w.node(signed(w.editor))
	next := signed(w.editor)
	s.history = make(history, maxSteps)
	if h := merged(s, next).history; len(h) != maxSteps || h[len(h)-1].base != s.Digest() {
		t.Errorf("got %d steps, want maxSteps ending at the previous state", len(h))
	}
	s.history = history{{grants: make([]ID, maxEntries)}, {revoked: []string{"a"}}}
	if h := merged(s, next).history; len(h) != 2 {
		t.Errorf("got %d steps, want 2", len(h))
	}
}

func TestStoredHistoryMustBeCompleteAndWithinItsLimits(t *testing.T) {
	stored := fixedHistory.encode()
	for end := range stored {
		wantEqual(t, "a truncated history", parseHistory(stored[:end]), nil)
	}
	for name, test := range map[string]struct {
		history history
		isValid bool
	}{
		"most steps":       {make(history, maxSteps), true},
		"too many steps":   {make(history, maxSteps+1), false},
		"most entries":     {history{{grants: make([]ID, maxEntries-1)}, {revoked: []string{""}}}, true},
		"too many entries": {history{{grants: make([]ID, maxEntries)}, {revoked: []string{"a"}}}, false},
	} {
		wantEqual(t, name+" are accepted", parseHistory(test.history.encode()) != nil, test.isValid)
	}
}

var fixedHistory = history{{base: Digest{1}, parts: partPolicy, grants: []ID{{2}}, revoked: []string{"a"}}}

func TestDeltaFormatsAreStable(t *testing.T) {
	stored := "01" + "01" + strings.Repeat("00", 31) + "01" + "00000001" + "0200000000000000" + "00000001" + "0161"
	if got := hex.EncodeToString(fixedHistory.encode()); got != stored || !reflect.DeepEqual(parseHistory(fixedHistory.encode()), fixedHistory) {
		t.Errorf("got the history %s, want %s", got, stored)
	}
	sent := `{"delta":{"to":"01` + strings.Repeat("00", 31) + `","entries":"e30=","signature":"Ag=="}}`
	if got := (Bundle{Delta: &Delta{To: Digest{1}, Entries: []byte("{}"), Signature: []byte{2}}}).Encode(); string(got) != sent {
		t.Errorf("got the delta %s, want %s", got, sent)
	}

	// A receiver must encode a charter exactly as the CA did, whichever releases the two run.
	c := Charter{
		Stamp: 9, Lifetime: 8, Revoked: map[string]Stamp{"b": 2, "a": 1}, Serials: []string{"f"}, Policy: Policy{3, []byte("p")}, Trusted: [][]byte{{4}},
		Grants: map[ID]Grant{{1}: {Name: "n", Tags: []string{"k=v"}, Stamp: 1, Invitation: []byte{1}, Until: 2, Closed: true, Serial: "e", Keys: []Key{{3}}, Appointed: 4, Dismissed: 5}},
	}
	text := `{"stamp":9,"lifetime":8,"grants":{"0100000000000000":{"name":"n","tags":["k=v"],"stamp":1,"invitation":"AQ==","until":2,"closed":true,` +
		`"serial":"e","keys":["Aw=="],"appointed":4,"dismissed":5}},"revoked":{"a":1,"b":2},"serials":["f"],"policy":{"stamp":3,"text":"cA=="},` +
		`"trusted":["BA=="],"gossip_key":{"stamp":0,"digest":"` + strings.Repeat("00", 32) + `"}}`
	if got := must(json.Marshal(&c)); string(got) != text {
		t.Errorf("got the charter %s, want %s", got, text)
	}
}

func FuzzHistory(f *testing.F) {
	fuzzing.Add(f, fixedHistory.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if h := parseHistory(b); h != nil && string(h.encode()) != string(b) {
			t.Errorf("%x was parsed as %v, which encodes differently", b, h)
		}
	})
}

func FuzzDelta(f *testing.F) {
	w := newTestCluster(f)
	leaf := w.node(signed(w.editor))
	w.invite("new", false)
	server := merged(leaf, signed(w.editor))
	genuine := server.DeltaFrom(leaf.Digest())
	fuzzing.Add(f, []byte(`{"stamp":1,"grants":{"0100000000000000":{"name":"n","keys":["Aw=="]}},"revoked":{"a":1},"serials":["f"]}`))
	f.Fuzz(func(t *testing.T, entries []byte) {
		next := merged(leaf, Bundle{Delta: &Delta{To: genuine.To, Entries: entries, Signature: genuine.Signature}})
		if next != leaf && next.Digest() != server.Digest() {
			t.Error("the node has a charter that the CA has not signed")
		}
	})
}
