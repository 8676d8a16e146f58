package peercache

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestWhomANodeRemembers(t *testing.T) {
	dir := t.TempDir()
	entry := func(name string, rank Rank) Listed {
		return Listed{Member{Name: name, Addr: netip.MustParseAddrPort("192.0.2.1:7946")}, rank, rank == Alive}
	}
	after := func(listed ...Listed) (names []string) {
		if err := Load("self", "shop", dir).Update(dir, listed); err != nil {
			t.Fatal(err)
		}
		for _, m := range Load("self", "shop", dir).Members() {
			names = append(names, m.Name)
		}
		return names
	}
	crowd := []Listed{entry("issuer", Issuer)}
	for i := range 100 {
		crowd = append(crowd, entry(fmt.Sprint("n", i), Alive))
	}
	if names := after(crowd...); len(names) != most || !slices.Contains(names, "issuer") {
		t.Errorf("of a crowd: %v", names)
	}
	for _, step := range []struct {
		listed []Listed
		want   string
	}{
		{[]Listed{entry("a", Alive), entry("b", Alive)}, "[a b]"},
		{nil, "[a b]"},
		{[]Listed{entry("thief", Alive)}, "[a b thief]"},
		{[]Listed{entry("thief", Revoked), entry("a", Departed)}, "[a b]"},
	} {
		if got := fmt.Sprint(after(step.listed...)); got != step.want {
			t.Errorf("after %v: %s", step.listed, got)
		}
	}
	if members := Load("self", "other", dir).Members(); members != nil {
		t.Errorf("in another cluster: %v", members)
	}
}

func TestFurtherAddressesAreRemembered(t *testing.T) {
	dir := t.TempDir()
	m := Member{Name: "a", Addr: netip.MustParseAddrPort("10.0.0.1:1")}
	m.Add(m.Addr)
	m.Add(netip.MustParseAddrPort("192.0.2.1:1"))
	if err := Load("self", "shop", dir).Update(dir, []Listed{{m, Alive, true}}); err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(Load("self", "shop", dir).Members()[0].Addrs()); got != "[10.0.0.1:1 192.0.2.1:1]" {
		t.Error(got)
	}
}

func FuzzFile(f *testing.F) {
	fuzzing.Add(f, "\ufeff# a comment\r\ncluster shop\r\nmember a 192.0.2.1:7946\r\nalso a 10.0.0.1:7946\nmember b 224.0.0.1:1\n")
	f.Fuzz(func(t *testing.T, text string) {
		members := parse(text, "shop")
		if len(members) > most || slices.ContainsFunc(members, func(m Member) bool { return !m.Addr.IsValid() || m.Addr.Addr().IsMulticast() }) {
			t.Error(members)
		}
	})
}
