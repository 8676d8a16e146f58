package seeds

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strings"
	"sync"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/auth/redact"
	"github.com/parley-mesh/parley/internal/net/discover"
)

const (
	MaxSeeds = 64 // seeds that one call may specify

	// ShortList is how many of a seed's addresses keep their order, and how many of its names are resolved at a time.
	ShortList = 32
)

// Seed is a user-supplied address, which is resolved each time it is used.
type Seed struct {
	Text string
	HostPort
	Source discover.Source // if set, provides the hosts instead of Host, with Port as their default port
}

// Parse parses a seed in any of the forms that Node.Join documents.
func Parse(text string, defaultPort int) (Seed, error) {
	s := discover.Parse(text)
	switch {
	case redact.HasInvitation(text): // even inside a command, since a seed's text is logged
		return Seed{}, errors.New("is an invitation")
	case s.Kind == "" && strings.Contains(text, "://"):
		return Seed{}, errors.New("has an unsupported scheme; use host:port, dns+srv://NAME, mdns://CLUSTER or exec:COMMAND")
	case s.Kind == "":
		h, err := ParseRemote(text, defaultPort)
		return Seed{Text: text, HostPort: h}, err
	case s.Kind == discover.SRV && (s.Arg == "" || checkHostName(s.Arg) != nil):
		return Seed{}, errors.New("needs a DNS name without a port, as in dns+srv://_gossip._tcp.example.org")
	case s.Kind == discover.MDNS && codec.ValidName(s.Arg) != nil:
		return Seed{}, errors.New("needs the name of a cluster, as in mdns://shop")
	case s.Kind == discover.Exec && (strings.TrimSpace(s.Arg) == "" || strings.HasPrefix(s.Arg, "//")):
		return Seed{}, errors.New("needs a command that prints addresses, as in exec:./list-nodes")
	}
	return Seed{Text: text, Port: defaultPort, Source: s}, nil
}

func (s Seed) hosts(ctx context.Context, finder discover.Finder, skipped func(error)) (hosts []HostPort, err error) {
	if s.Source.Kind == "" {
		return []HostPort{s.HostPort}, nil
	}
	found, err := finder.Find(ctx, s.Source)
	if err != nil {
		return nil, err
	}
	var malformed error
	for _, text := range found {
		switch host, err := ParseRemote(text, s.Port); {
		case err == nil:
			hosts = append(hosts, host)
		case malformed == nil:
			malformed = fmt.Errorf("address %.100q %.100s", text, err)
		}
	}
	if malformed != nil && len(hosts) == 0 {
		return nil, fmt.Errorf("its list is malformed: %w", malformed)
	}
	if malformed != nil {
		skipped(malformed)
	}
	return hosts, nil
}

// Addresses resolves the seed. It fails only if none of its hosts has an address. It calls skipped if the seed's list
// has malformed entries in addition to valid ones. The end of a long list is shuffled, so that repeated attempts that
// run out of time do not all miss the same addresses.
func (s Seed) Addresses(ctx context.Context, lookup Lookup, finder discover.Finder, skipped func(error)) (all []netip.AddrPort, err error) {
	hosts, err := s.hosts(ctx, finder, skipped)
	if err != nil {
		return nil, err
	}
	ips, errs := make([][]netip.Addr, len(hosts)), make([]error, len(hosts))
	ctx, cancel := context.WithTimeout(ctx, discover.Timeout)
	defer cancel()
	var wg sync.WaitGroup
	slots := make(chan struct{}, ShortList)
	for i, host := range hosts {
		slots <- struct{}{}
		wg.Go(func() {
			defer func() { <-slots }()
			ips[i], errs[i] = host.Resolve(ctx, lookup)
		})
	}
	wg.Wait()
	seen := make(map[netip.AddrPort]bool)
	for i, host := range hosts {
		for _, ip := range ips[i] {
			if addr := netip.AddrPortFrom(ip, uint16(host.Port)); !seen[addr] {
				seen[addr] = true
				all = append(all, addr)
			}
		}
	}
	if len(all) == 0 {
		return nil, cmp.Or(errs...)
	}
	rest := all[min(len(all), ShortList):]
	rand.Shuffle(len(rest), func(i, j int) { rest[i], rest[j] = rest[j], rest[i] })
	return all, nil
}
