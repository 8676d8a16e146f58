package peercache

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/property"
)

func namesOf(members []Member) (names []string) {
	for _, m := range members {
		names = append(names, m.Name)
	}
	return names
}

var anyList = rapid.Custom(func(t *rapid.T) (listed []Listed) {
	first := rapid.IntRange(0, 4).Draw(t, "first")
	for i := range rapid.SampledFrom([]int{12, 2, 8, 0, 3}).Draw(t, "members") {
		rank := rapid.SampledFrom([]Rank{Issuer, Alive, Departed, Revoked}).Draw(t, "rank")
		member := Member{Name: fmt.Sprint("n", first+i), Addr: netip.MustParseAddrPort("192.0.2.1:7946")}
		listed = append(listed, Listed{Member: member, Rank: rank, Alive: rank == Alive})
	}
	return listed
})

// checkChoice checks that the chosen members are the best eight: three issuers, the live members, the departed ones, the
// other issuers, and finally the earlier choice if fewer than two members are alive.
func checkChoice(t *rapid.T, chosen, earlier []string, listed []Listed) {
	const unlisted = Revoked + 1
	available, got := make(map[Rank]int), make(map[Rank]int)
	rankOf := make(map[string]Rank)
	for _, name := range earlier {
		rankOf[name] = unlisted
	}
	for _, l := range listed {
		rankOf[l.Name] = l.Rank
	}
	for name, rank := range rankOf {
		available[rank]++
		if slices.Contains(chosen, name) {
			got[rank]++
		}
	}
	if available[Alive] >= 2 {
		available[unlisted] = 0
	}
	want, free := make(map[Rank]int), 8
	for _, step := range []struct {
		rank Rank
		most int
	}{{Issuer, 3}, {Alive, 8}, {Departed, 8}, {Issuer, 8}, {unlisted, 8}} {
		if count := min(available[step.rank]-want[step.rank], step.most, free); count > 0 {
			want[step.rank] += count
			free -= count
		}
	}
	if !maps.Equal(got, want) || len(chosen) != 8-free {
		t.Fatalf("chose %q, which by rank is %v; want %v", chosen, got, want)
	}
}

func TestNodeChoosesItsBestContacts(t *testing.T) {
	property.Check(t, 200, func(t *rapid.T) {
		m := Load("self", "shop", "")
		for range 3 {
			earlier, listed := namesOf(m.members), anyList.Draw(t, "listed")
			m.members = m.chooseLocked(listed)
			checkChoice(t, namesOf(m.members), earlier, listed)
		}
	})
}

func TestContactsSurviveARestartUntilTheyAreForgotten(t *testing.T) {
	dir := t.TempDir()
	var listed []Listed
	for _, name := range []string{"a", "b"} {
		listed = append(listed, Listed{Member{Name: name, Addr: netip.MustParseAddrPort("192.0.2.1:7946")}, Alive, true})
	}
	if err := Load("self", "shop", dir).Update(dir, listed); err != nil {
		t.Fatal(err)
	}
	if err := Load("self", "shop", dir).Forget(dir, func(name string) bool { return name == "a" }); err != nil {
		t.Fatal(err)
	}
	for cluster, want := range map[string][]string{"shop": {"b"}, "other": nil} {
		if got := namesOf(Load("self", cluster, dir).Members()); !slices.Equal(got, want) {
			t.Errorf("in cluster %s: got %q, want %q", cluster, got, want)
		}
	}
}

func TestOnlyTheInvalidLinesOfTheFileAreSkipped(t *testing.T) {
	text := `also a 10.0.0.1:1

cluster shop
member a 192.0.2.1:1
also a 10.0.0.2:1
also other 10.0.0.3:1
also a 224.0.0.1:1
also a 10.0.0.4:1 extra
later a 10.0.0.5:1
member in~valid 192.0.2.2:1
member multicast 224.0.0.1:1
member no-port 192.0.2.3
` + strings.Repeat("member b 192.0.2.4:1\n", 8)
	members := parse(text, "shop")
	got := fmt.Sprint(namesOf(members), members[0].Addrs())
	if want := "[a b b b b b b b] [192.0.2.1:1 10.0.0.2:1]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestAdditionalAddressesAreRemembered(t *testing.T) {
	dir := t.TempDir()
	m := Member{Name: "a", Addr: netip.MustParseAddrPort("10.0.0.1:1")}
	m.Add(m.Addr)
	m.Add(netip.MustParseAddrPort("192.0.2.1:1"))
	if err := Load("self", "shop", dir).Update(dir, []Listed{{m, Alive, true}}); err != nil {
		t.Fatal(err)
	}
	if got := fmt.Sprint(Load("self", "shop", dir).Members()[0].Addrs()); got != "[10.0.0.1:1 192.0.2.1:1]" {
		t.Errorf("got addresses %s, want [10.0.0.1:1 192.0.2.1:1]", got)
	}
}

func FuzzFile(f *testing.F) {
	fuzzing.Add(f, "\ufeff# a comment\r\ncluster shop\r\nmember a 192.0.2.1:7946\r\nalso a 10.0.0.1:7946\nmember b 224.0.0.1:1\n")
	f.Fuzz(func(t *testing.T, text string) {
		members := parse(text, "shop")
		if len(members) > maxContacts || slices.ContainsFunc(members, func(m Member) bool { return !m.Addr.IsValid() || m.Addr.Addr().IsMulticast() }) {
			t.Errorf("got members %v, want at most maxContacts, all with valid unicast addresses", members)
		}
	})
}
