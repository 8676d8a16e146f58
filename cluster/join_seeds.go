package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/internal/auth/redact"
	"github.com/parley-mesh/parley/internal/net/discover"
)

// seed is an alias because parameters named seeds hide the package.
type seed = seeds.Seed

// CheckSeed returns an [*AddressError] if addr is not a valid seed. It does not resolve host names.
func CheckSeed(addr string) error {
	_, err := seeds.Parse(addr, DefaultPort)
	return addressError(addr, err)
}

// CheckBind returns an [*AddressError] if addr is not valid for [Config.Bind], or is the name of a network
// interface. It does not resolve host names.
func CheckBind(addr string) error {
	h, err := seeds.ParseHostPort(addr, DefaultPort)
	return addressError(addr, cmp.Or(err, h.CheckNotInterface()))
}

// CheckAdvertise is like [CheckBind] for [Config.Advertise].
func CheckAdvertise(addr string) error {
	if addr == "" {
		return nil
	}
	h, err := seeds.ParseRemote(addr, DefaultPort)
	return addressError(addr, cmp.Or(err, h.CheckNotInterface()))
}

func (j *joiner) seedStatus() (status []SeedStatus) {
	entries := j.seeds.Explicit()
	anyWorks := slices.ContainsFunc(entries, func(e seeds.Entry) bool { return !e.Tried.IsZero() && !e.IsFailing() })
	for _, e := range entries {
		s := SeedStatus{Seed: e.Text, Tried: e.Tried, Err: e.Err, Dead: e.IsFailing() && !(e.Retired && anyWorks)}
		if e.IsFailing() && !errors.As(e.Err, new(*listError)) {
			s.Err = withTried(e.Err, j.targets.CountTried(e.Addrs), len(e.Addrs))
		}
		status = append(status, s)
	}
	return status
}

// errNoOtherNode replaces ErrLoopedBack in a seed's status, where ErrSelf would mean that no other node is expected.
var errNoOtherNode = errors.New(mlnet.ErrLoopedBack.Error())

// noteSeedFailure records a failed attempt in the seed's status. A seed that led only to this node has failed only while
// the node is alone, because a healthy balancer does that now and then, and a forwarded port always.
func (j *joiner) noteSeedFailure(s seed, err error) {
	switch {
	case !errors.Is(err, mlnet.ErrLoopedBack):
		j.seeds.Failed(s, err)
	case j.roster.IsAlone():
		j.seeds.Failed(s, errNoOtherNode)
	default:
		j.seeds.LedToSelf(s)
	}
}

// listError is the error of one of a seed's many addresses.
type listError struct {
	error
	tried, total int
}

func (e *listError) Error() string {
	return fmt.Sprintf("%v (tried %d of %d addresses)", e.error, e.tried, e.total)
}
func (e *listError) Unwrap() error { return e.error }

func withTried(err error, tried, total int) error {
	if total <= firstAddresses {
		return err
	}
	return &listError{err, tried, total}
}

func addressError(addr string, reason error) error {
	if reason == nil {
		return nil
	}
	if redact.HasInvitation(addr) {
		return &AddressError{Addr: "(a secret)", Reason: "is an invitation, not an address; use it to start an agent, to add a context, or in Config.Invitation"}
	}
	return &AddressError{Addr: redact.LongWords(addr), Reason: reason.Error()}
}

func (c *Config) parseSeeds(texts []string) (parsed []seed, err error) {
	if len(texts) > seeds.MaxSeeds {
		return nil, fmt.Errorf("too many seeds: %d, the limit is %d", len(texts), seeds.MaxSeeds)
	}
	for _, text := range texts {
		s, err := seeds.Parse(text, DefaultPort)
		switch {
		case err != nil:
			return nil, addressError(text, err)
		case s.Source.Kind == discover.Exec && c.SeedCommand == nil:
			return nil, &AddressError{Addr: text, Reason: "is a command; set Config.SeedCommand to run it"}
		case !slices.Contains(parsed, s):
			parsed = append(parsed, s)
		}
	}
	return parsed, nil
}

// resolveSeed returns the addresses of s. It omits this node's own address, and seeds that could not connect back to
// this node.
func (j *joiner) resolveSeed(ctx context.Context, s seed) ([]netip.AddrPort, error) {
	if s.Source.Kind == discover.MDNS && !j.settings.Observer && !j.roster.IsLeaf() {
		if err := j.answerMulticast(s.Source.Arg); err != nil {
			return nil, err
		}
	}
	finder := discover.Finder{From: j.reach.LocalAddr().Addr(), Run: j.settings.SeedCommand}
	addrs, err := s.Addresses(ctx, j.settings.lookupSeed, finder, func(err error) {
		j.quiet.Warn("skipped malformed addresses in a seed's list", "seed", s.Text, "first", err)
	})
	var usable []netip.AddrPort
	for _, addr := range addrs {
		switch hopeless := j.reach.CheckSeed(addr); {
		case j.isSelf(addr):
			err = ErrSelf
		case hopeless != nil:
			err = hopeless
		default:
			usable = append(usable, addr)
		}
	}
	if len(usable) == 0 {
		return nil, err
	}
	return usable, nil
}

// answerMulticast makes the node answer mDNS queries for name until it stops. A responder that fails or
// is stopped is replaced when the seed is next used.
func (j *joiner) answerMulticast(name string) error {
	if _, ok := j.responders.LoadOrStore(name, context.CancelFunc(func() {})); ok {
		return nil
	}
	opened := make(chan error, 1)
	started := j.spawn(func() {
		defer j.responders.Delete(name)
		r, err := discover.Listen(name, j.instance, j.reach.LocalAddr())
		opened <- err
		if err == nil {
			ctx, stop := context.WithCancel(j.ctx)
			defer stop()
			j.responders.Store(name, stop)
			r.Serve(ctx)
		}
	})
	if !started {
		return ErrClosed
	}
	return <-opened
}

// stopResponders stops the mDNS responders, because the address that they announce is outdated.
func (j *joiner) stopResponders() {
	for _, stop := range j.responders.Range {
		stop.(context.CancelFunc)()
	}
}
