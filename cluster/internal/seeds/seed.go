package seeds

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/discover"
)

const (
	maxSeeds     = 64 // of one call
	maxAddresses = 32 // of one seed
)

// Seed is an address given by a person; it is resolved each time it is used.
type Seed struct {
	Text string
	HostPort
	Source discover.Source // in place of HostPort
}

// Parse takes every form that Node.Join lists.
func Parse(text string) (Seed, error) {
	source := discover.Parse(text)
	reason := sourceFault(source)
	if source.Kind == "" {
		if !strings.Contains(text, "://") {
			return parseHostSeed(text)
		}
		reason = "has a scheme; write host:port, dns+srv://NAME, mdns://CLUSTER or exec:COMMAND"
	}
	if reason != "" {
		return Seed{}, &AddressError{Addr: text, Reason: reason}
	}
	return Seed{Text: text, Source: source}, nil
}

// sourceFault returns what is wrong with a seed that lists addresses, or "".
func sourceFault(s discover.Source) string {
	switch {
	case s.Kind == discover.SRV && (s.Arg == "" || hostNameFault(s.Arg) != ""):
		return "needs a DNS name without a port, as in dns+srv://_gossip._tcp.example.org"
	case s.Kind == discover.MDNS && codec.ValidName(s.Arg) != nil:
		return "needs the name of a cluster, as in mdns://shop"
	case s.Kind == discover.Exec && (strings.TrimSpace(s.Arg) == "" || strings.HasPrefix(s.Arg, "//")):
		return "needs a command that prints addresses, as in exec:./list-nodes"
	}
	return ""
}

// parseHostSeed takes host:port, host, a DNS name, IPv6 with and without brackets.
func parseHostSeed(text string) (Seed, error) {
	h, err := ParseRemote(text)
	if err != nil {
		return Seed{}, err
	}
	if h.Port < 0 {
		h.Port = DefaultPort
	}
	return Seed{Text: text, HostPort: h}, nil
}

// ParseAll parses seeds and drops duplicates. A malformed seed gives an *AddressError.
func ParseAll(texts []string) ([]Seed, error) {
	if len(texts) > maxSeeds {
		return nil, fmt.Errorf("%d seeds are too many, the limit is %d", len(texts), maxSeeds)
	}
	var seeds []Seed
	for _, text := range texts {
		s, err := Parse(text)
		if err != nil {
			return nil, err
		}
		if !slices.Contains(seeds, s) {
			seeds = append(seeds, s)
		}
	}
	return seeds, nil
}

// hostAddresses resolves a seed that is a host.
func (s Seed) hostAddresses(ctx context.Context, lookup Lookup) ([]netip.AddrPort, error) {
	ips, err := s.Resolve(ctx, lookup)
	if err != nil {
		return nil, err
	}
	var out []netip.AddrPort
	for _, ip := range ips[:min(len(ips), maxAddresses)] {
		out = append(out, netip.AddrPortFrom(ip, uint16(s.Port)))
	}
	return out, nil
}

// Addresses resolves the seed. A seed that lists hosts fails only if none of them has an address.
func (s Seed) Addresses(ctx context.Context, lookup Lookup, finder discover.Finder) ([]netip.AddrPort, error) {
	if s.Source.Kind == "" {
		return s.hostAddresses(ctx, lookup)
	}
	found, err := finder.Find(ctx, s.Source)
	if err != nil {
		return nil, err
	}
	var hosts []Seed
	for _, text := range found[:min(len(found), maxAddresses)] {
		host, err := parseHostSeed(text)
		if err != nil {
			return nil, fmt.Errorf("its list is malformed: %.200s", err) // no *AddressError: the seed itself is well-formed
		}
		hosts = append(hosts, host)
	}
	addrs, errs := make([][]netip.AddrPort, len(hosts)), make([]error, len(hosts))
	var wg sync.WaitGroup
	for i, host := range hosts {
		wg.Go(func() { addrs[i], errs[i] = host.hostAddresses(ctx, lookup) })
	}
	wg.Wait()
	var all []netip.AddrPort
	for _, addr := range slices.Concat(addrs...) {
		if len(all) < maxAddresses && !slices.Contains(all, addr) {
			all = append(all, addr)
		}
	}
	if len(all) == 0 {
		return nil, cmp.Or(errs...)
	}
	return all, nil
}
