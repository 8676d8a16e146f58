package cluster

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"sync/atomic"

	"github.com/parley-mesh/parley/cluster/internal/recall"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/seeds"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/charter"
)

// A node that is alone, and whose seeds do not admit it, joins the members that it remembers.

// memoryDir returns where the node remembers members, or "". Commands and invited nodes need no data directory for it.
func (s *settings) memoryDir() string {
	if s.DataDir == "" && s.identity != nil && (s.Observer || s.hasCharter()) {
		return s.identity.Dir()
	}
	return s.DataDir
}

func (s *settings) hasCharter() bool {
	return s.identity != nil && (charter.Of(s.identity).State().Exists() || charter.IsPass(s.identity.Certificate()))
}

// remember notes the present members, if the list or the way to one of them has changed.
func (j *joiner) remember() {
	n := j.node
	dir, version := n.settings.memoryDir(), n.view.version()
	if dir == "" || j.remembered.Swap(version) == version && !j.hasNewWay() {
		return
	}
	var issuers []string
	if n.identity != nil {
		issuers = charter.Of(n.identity).State().Issuers()
	}
	var listed []recall.Listed
	for _, r := range n.collect(n.table.Listed) {
		l := recall.Listed{Member: recall.Member{Name: r.Name, Addr: n.dialer.Addr(r)}, Rank: recall.Departed, Alive: r.Alive()}
		switch {
		case r.Leaf || r.Key == n.key:
			continue
		case errors.Is(r.CertificateErr, identity.ErrRevoked):
			l.Rank = recall.Revoked
		case slices.Contains(issuers, r.Name):
			l.Rank = recall.Issuer
		case r.Alive():
			l.Rank = recall.Alive
		}
		for _, addr := range r.Addrs() {
			l.Add(addr)
		}
		listed = append(listed, l)
	}
	if err := j.memory.Update(dir, listed); err != nil && dir == n.settings.DataDir { // an identity may be read-only
		n.quiet.Warn("cannot store the members, so the next start depends on the seeds", "err", err)
	}
}

// hasNewWay reports whether a remembered member is dialed at an address that is not remembered.
func (j *joiner) hasNewWay() bool {
	return slices.ContainsFunc(j.memory.Members(), func(m recall.Member) bool {
		r := j.node.current(m.Name)
		return r.Alive() && !r.Leaf && !slices.Contains(m.Addrs(), j.node.dialer.Addr(r))
	})
}

// fallbackSeeds returns the remembered members and the seeds of the invitation, apart from those given.
func (j *joiner) fallbackSeeds(given []seed) (fallback []seed) {
	var texts []string
	for _, m := range j.memory.Members() {
		for _, addr := range m.Addrs() {
			texts = append(texts, addr.String())
		}
	}
	if id := j.node.identity; id != nil {
		texts = append(texts, charter.Of(id).Seeds()...)
	}
	for _, text := range texts {
		if s, err := seeds.Parse(text, DefaultPort); err == nil && !slices.Contains(given, s) && !slices.Contains(fallback, s) {
			fallback = append(fallback, s)
		}
	}
	return fallback
}

// trySeeds returns the result of each seed, and then of each fallback. Those are tried once the seeds have failed, or
// are slow. So a node that is given the seeds of another cluster does not unite the two.
func (j *joiner) trySeeds(ctx context.Context, given, fallback []seed) []error {
	grace := j.node.settings.profile.joinGrace
	all := slices.Concat(given, fallback)
	slots := make(chan struct{}, joinParallel)
	seedsOver, endSeeds := context.WithTimeout(ctx, grace)
	defer endSeeds()
	var failed atomic.Int64
	var admitted atomic.Bool
	return j.staggered(ctx, len(all), grace, func(ctx context.Context, i int) error {
		if i >= len(given) {
			if len(given) > 0 {
				<-seedsOver.Done()
			}
			if _, alive, _ := j.census(); admitted.Load() || alive[addressOf(all[i])] {
				// A seed has admitted this node, or another remembered member has listed this one.
				return errNotNeeded
			}
			return j.trySeed(ctx, all[i], slots)
		}
		err := j.trySeed(ctx, all[i], slots)
		if err == nil {
			admitted.Store(true)
		}
		if err == nil || failed.Add(1) == int64(len(given)) {
			endSeeds()
		}
		return err
	})
}

var errNotNeeded = errors.New("was not needed")

// fallbackError keeps an error from being permanent, unless it says that this node is revoked. A remembered address
// may belong to anybody by now.
func fallbackError(err error) error {
	if errors.Is(err, identity.ErrRevoked) && !errors.As(err, new(*identity.PeerError)) {
		return err
	}
	return errors.New(err.Error())
}

// addressOf returns the zero address unless the seed is one.
func addressOf(s seed) netip.AddrPort {
	addr, _ := netip.ParseAddrPort(s.Text)
	return addr
}

// retryFallback is a round of rejoin for a node that is alone. It reports whether there is a node to try.
func (j *joiner) retryFallback(failed map[netip.AddrPort]*roster.Record) bool {
	n := j.node
	fallback := slices.DeleteFunc(j.fallbackSeeds(j.allSeeds()), func(s seed) bool { return failed[addressOf(s)] != nil })
	ctx, cancel := context.WithTimeout(n.ctx, n.settings.profile.dial)
	defer cancel()
	var addrs []netip.AddrPort
	for _, s := range fallback {
		found, _ := j.resolveSeed(ctx, s) // nobody has configured it, so nobody is told
		addrs = append(addrs, found...)
	}
	if slices.Contains(j.attempt(n.ctx, pick(addrs, rejoinUrgent)...), nil) {
		n.log.Info("joined through an address that this node remembers")
	}
	return len(fallback) > 0
}
