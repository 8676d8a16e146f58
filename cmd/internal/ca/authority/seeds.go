package authority

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

const fileSeeds = "seeds"

// enoughSeeds limits the automatically chosen seeds, to keep an invitation short.
const enoughSeeds = 3

func (ed *Editor) chooseSeeds(given, reached []string) ([]string, error) {
	if len(given) > 0 {
		return given, nil
	}
	text, err := ed.readFile(fileSeeds)
	if err != nil {
		return nil, err
	}
	seeds := words(text)
	for _, seed := range seeds {
		if err := cluster.CheckSeed(seed); err != nil {
			return nil, usage("%s: %v; use --seed to replace that file", ed.file(fileSeeds), err)
		}
	}
	found := slices.DeleteFunc(slices.Concat(reached, ed.liveAddresses()), func(seed string) bool { return strings.HasPrefix(seed, "exec:") })
	if widestScope(found) > scopeMachine {
		found = slices.DeleteFunc(found, func(seed string) bool { return scopeOf(seed) == scopeMachine })
	}
	slices.SortStableFunc(found, func(a, b string) int { return cmp.Compare(scopeOf(b), scopeOf(a)) })
	for _, seed := range found {
		if len(seeds) < enoughSeeds && !slices.Contains(seeds, seed) {
			seeds = append(seeds, seed)
		}
	}
	const other = `specify an address that the new node can reach: "parley ca invite --seed HOST:PORT NAME"`
	switch list := strings.Join(seeds, ", "); {
	case len(seeds) == 0 && ed.offline != nil:
		return nil, fmt.Errorf("no invitation was created, because that requires --seed or a connection to the cluster: %w", ed.offline)
	case len(seeds) == 0:
		return nil, usage("no invitation was created, because no live member accepts inbound connections; %s", other)
	case len(text) > 0: // the user chose these seeds earlier
	case widestScope(seeds) == scopeMachine:
		ed.notice("the seeds are loopback addresses (%s); for another machine, %s", list, other)
	case widestScope(seeds) == scopeNetwork:
		ed.notice(`the seeds are private addresses (%s); to join from another network, add "--join HOST:PORT" with a member's public address. Use --seed to include that address in new invitations`, list)
	}
	return seeds, nil
}

func (ed *Editor) liveAddresses() []string {
	issuers := ed.draft.State().Issuers()
	var first, rest []string
	for _, m := range ed.members() {
		switch {
		case m.Status != stateAlive || m.Addr == "":
		case slices.Contains(issuers, m.Name):
			first = append(first, m.Addr)
		default:
			rest = append(rest, m.Addr)
		}
	}
	return append(first, rest...)
}

func (ed *Editor) rememberSeeds(given []string) {
	if len(given) == 0 {
		return
	}
	if err := fsutil.WriteFileForOwner(ed.file(fileSeeds), 0o644, []byte(strings.Join(given, "\n")+"\n")); err != nil {
		ed.notice("warning: the next invitation needs --seed again: %v", err)
	}
}

// scope is the range from which a seed can be reached.
type scope int

const (
	scopeMachine scope = iota
	scopeNetwork
	scopeAnywhere // not known to be local or private
)

// sharedSpace is the range for carrier-grade NAT, which overlay networks also use (RFC 6598).
var sharedSpace = netip.MustParsePrefix("100.64.0.0/10")

func scopeOf(seed string) scope {
	host, _, err := net.SplitHostPort(seed)
	if err != nil {
		host = strings.Trim(seed, "[]")
	}
	ip, _ := netip.ParseAddr(host) // a DNS name leaves ip zero, which matches no case below
	switch {
	case ip.IsLoopback(), host == "localhost":
		return scopeMachine
	case ip.IsPrivate(), ip.IsLinkLocalUnicast(), sharedSpace.Contains(ip), host == "mdns":
		return scopeNetwork
	}
	return scopeAnywhere
}

func widestScope(seeds []string) (widest scope) {
	for _, seed := range seeds {
		widest = max(widest, scopeOf(seed))
	}
	return widest
}
