package charter

import (
	"encoding/hex"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func (w *town) inviteMany(count int) {
	for i := range count {
		must(w.desk.Invite(Terms{Name: fmt.Sprint("unit-", i), Until: time.Now().Add(time.Hour)}))
	}
	signed(w.desk)
}

func (w *town) setPolicy(text string) {
	w.desk.authority.CheckPolicy = func([]byte) ([]string, error) { return nil, nil }
	must(w.desk.SetPolicy([]byte(text)))
}

func TestDeltaLeadsFromEveryEarlierEditionToTheSignedOne(t *testing.T) {
	w := newTown(t)
	w.inviteMany(300)
	w.setPolicy(strings.Repeat("# padding\n", 1000))
	server := w.node(signed(w.desk))
	var earlier []*State
	for name, decide := range map[string]func(){
		"invite":   func() { w.invite("new", true) },
		"use":      func() { p, _ := w.admit(w.invite("used", false), "used"); check(w.desk.Learn(entry(p).Encode())) },
		"withdraw": func() { check(w.desk.Withdraw(w.invite("web-*", false).Grant())) },
		"revoke":   func() { check(w.desk.Revoke("unit-7")) },
		"serial":   func() { check(w.desk.RevokeSerial("abc")) },
		"policy":   func() { w.setPolicy("node:* * *") },
		"trust":    func() { w.desk.Trust(newAuthority().Certificate) },
		"issuer":   func() { check(w.desk.SetIssuer("unit-8", true)) },
		"nothing":  func() {},
	} {
		earlier = append(earlier, server)
		decide()
		server = merged(server, signed(w.desk))
		for _, leaf := range earlier {
			b := must(ParseBundle(Bundle{Delta: server.DeltaFrom(leaf.Digest())}.Encode()))
			got, _, err := leaf.Merge(b)
			if size := len(b.Encode()); err != nil || got.Digest() != server.Digest() || size > 3000 {
				t.Fatalf("after %s: a delta of %d bytes: %v", name, size, err)
			}
			if again, _, err := got.Merge(b); again != got || err != nil {
				t.Errorf("after %s: a repeated delta: %v", name, err)
			}
		}
	}
}

func TestAlteredDeltaIsRejected(t *testing.T) {
	w := newTown(t)
	leaf := w.node(signed(w.desk))
	check(w.desk.Revoke("thief"))
	genuine := *merged(leaf, signed(w.desk)).DeltaFrom(leaf.Digest())

	altered := genuine
	altered.Entries = []byte(strings.Replace(string(genuine.Entries), "thief", "other", 1))
	if next, _, err := leaf.Merge(Bundle{Delta: &altered}); next != leaf || err != ErrDelta {
		t.Errorf("altered entries: %v", err)
	}
	var c Charter
	check(json.Unmarshal(altered.Entries, &c))
	c.Grants = leaf.charter.Grants
	id := SignedCharter{Line: leaf.editions[0].Line, Charter: must(json.Marshal(c))}.digest("shop")
	altered.To = digestOfEditions(id[:])
	if next, _, err := leaf.Merge(Bundle{Delta: &altered}); next != leaf || err != ErrNotSigned {
		t.Errorf("altered entries with a matching digest: %v", err)
	}
	if next, _, err := w.node().Merge(Bundle{Delta: &genuine}); next.Exists() || err != ErrDelta {
		t.Errorf("a node without a charter: %v", err)
	}
}

func TestForksAndHandoversNeedWholeEditions(t *testing.T) {
	w := newTown(t)
	first := w.node(signed(w.desk))
	other := w.copy()
	check(other.Revoke("a"))
	check(w.desk.Revoke("b"))
	forked := merged(first, signed(other), signed(w.desk))
	if !forked.Forked() || forked.DeltaFrom(first.Digest()) != nil {
		t.Fatal("a forked state offers a delta")
	}
	check(w.desk.Learn(forked.Beyond(nil).Encode()))
	united := merged(forked, signed(w.desk))
	for _, leaf := range []*State{first, forked} {
		if merged(leaf, Bundle{Delta: united.DeltaFrom(leaf.Digest())}).Digest() != united.Digest() {
			t.Error("no delta leads to the edition that unites the fork")
		}
	}
	check(w.desk.HandOver(newAuthority()))
	if merged(united, signed(w.desk)).DeltaFrom(united.Digest()) != nil {
		t.Error("a delta crosses a handover")
	}
}

type idleOwner struct{ Owner }

func (idleOwner) Follow() {}

func TestHistorySurvivesARestart(t *testing.T) {
	w, dir := newTown(t), t.TempDir()
	self := Self{Cluster: "shop", Name: "host", Key: w.host, Anchors: w.desk.State().Anchors()}
	store := NewStore(idleOwner{}, dir, self)
	must(store.Merge(signed(w.desk)))
	leaf := store.State()
	for _, name := range []string{"a", "b"} {
		check(w.desk.Revoke(name))
		must(store.Merge(signed(w.desk)))
		store = NewStore(idleOwner{}, dir, self)
	}
	if merged(leaf, Bundle{Delta: store.State().DeltaFrom(leaf.Digest())}).Digest() != store.State().Digest() {
		t.Error("the restarted node has no delta")
	}
}

func TestHistoryIsBounded(t *testing.T) {
	w := newTown(t)
	s := w.node(signed(w.desk))
	next := signed(w.desk)
	s.history = make(history, maxSteps)
	if h := merged(s, next).history; len(h) != maxSteps || h[len(h)-1].base != s.Digest() {
		t.Errorf("it has %d steps", len(h))
	}
	s.history = history{{grants: make([]ID, maxEntries)}, {revoked: []string{"a"}}}
	if h := merged(s, next).history; len(h) != 2 {
		t.Errorf("it has %d steps", len(h))
	}
}

var fixedHistory = history{{base: Digest{1}, parts: partPolicy, grants: []ID{{2}}, revoked: []string{"a"}}}

func TestDeltaFormatsStay(t *testing.T) {
	stored := "01" + "01" + strings.Repeat("00", 31) + "01" + "00000001" + "0200000000000000" + "00000001" + "0161"
	if got := hex.EncodeToString(fixedHistory.encode()); got != stored || !reflect.DeepEqual(parseHistory(fixedHistory.encode()), fixedHistory) {
		t.Errorf("the history is %s", got)
	}
	sent := `{"delta":{"to":"01` + strings.Repeat("00", 31) + `","entries":"e30=","signature":"Ag=="}}`
	if got := (Bundle{Delta: &Delta{To: Digest{1}, Entries: []byte("{}"), Signature: []byte{2}}}).Encode(); string(got) != sent {
		t.Errorf("the delta is %s", got)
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
		t.Errorf("the charter is %s", got)
	}
}

func FuzzHistory(f *testing.F) {
	fuzzing.Add(f, fixedHistory.encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if h := parseHistory(b); h != nil && string(h.encode()) != string(b) {
			t.Errorf("%x is read as %v", b, h)
		}
	})
}

func FuzzDelta(f *testing.F) {
	w := newTown(f)
	leaf := w.node(signed(w.desk))
	w.invite("new", false)
	server := merged(leaf, signed(w.desk))
	genuine := server.DeltaFrom(leaf.Digest())
	fuzzing.Add(f, []byte(`{"stamp":1,"grants":{"0100000000000000":{"name":"n","keys":["Aw=="]}},"revoked":{"a":1},"serials":["f"]}`))
	f.Fuzz(func(t *testing.T, entries []byte) {
		next := merged(leaf, Bundle{Delta: &Delta{To: genuine.To, Entries: entries, Signature: genuine.Signature}})
		if next != leaf && next.Digest() != server.Digest() {
			t.Error("the node has a charter that the CA has not signed")
		}
	})
}
