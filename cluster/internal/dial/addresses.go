package dial

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/mlnet"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/race"
	"github.com/parley-mesh/parley/internal/sockerr"
	"github.com/parley-mesh/parley/internal/underlay"
)

// An instance has a few candidate addresses: those in its record, and those at which this node has met its name, such
// as a seed's or a tunnel's. A TCP handshake proves none of them, since the same private address exists at many sites.

const (
	maxMet   = 2           // addresses for one name
	joinTime = time.Minute // for which a name that was met may be missing from the member list

	searchGap  = 250 * time.Millisecond  // the head start of each candidate
	searchTime = 2500 * time.Millisecond // for the proof of a near one; TCP repeats a lost SYN after a second
)

// The pauses after searches that have failed. A node may have signed the address of a bystander.
var (
	memberSearchPauses = await.Backoff{Min: time.Second, Max: 30 * time.Second}
	leafSearchPauses   = await.Backoff{Min: 5 * time.Second, Max: 5 * time.Minute}
)

type metAt struct {
	addr netip.AddrPort
	time time.Time
}

// Met notes that a dial of addr has reached the named node.
func (d *Dialer) Met(name string, addr netip.AddrPort) {
	r := d.Cluster.Current(name)
	d.mu.Lock()
	defer d.mu.Unlock()
	others := slices.DeleteFunc(d.met[name], func(m metAt) bool { return m.addr == addr })
	d.met[name] = append([]metAt{{addr, time.Now()}}, others...)
	if r != nil {
		d.adoptMet(r)
	}
	if len(d.met[name]) > maxMet {
		d.met[name] = d.met[name][:maxMet]
	}
}

// adoptMet forgets where r was met, if its record has that address. It becomes the winner, unless a cheaper one is
// in this host's own network. d.mu is held.
func (d *Dialer) adoptMet(r *roster.Record) {
	if len(d.met[r.Name]) == 0 {
		return
	}
	signed := r.Addrs()
	var unsigned []metAt
	for _, m := range d.met[r.Name] {
		rank := slices.Index(signed, m.addr)
		switch {
		case rank < 0:
			unsigned = append(unsigned, m)
		case !r.Leaf && !slices.ContainsFunc(signed[:rank], d.isOnLink):
			p := d.pathOf(r)
			p.winner = cmp.Or(p.winner, m.addr)
		}
	}
	d.met[r.Name] = unsigned
	if len(unsigned) == 0 {
		delete(d.met, r.Name)
	}
}

func (d *Dialer) isOnLink(addr netip.AddrPort) bool {
	return underlay.IsOnLink(d.Transport.Network, addr.Addr())
}

// isOwn reports whether a dial of addr would reach this very node.
func (d *Dialer) isOwn(addr netip.AddrPort) bool {
	bound := d.Transport.Bound
	if !bound.Addr().IsUnspecified() || addr.Port() != bound.Port() {
		return addr == bound
	}
	return slices.ContainsFunc(underlay.NetworksOf(d.Transport.Network), func(p netip.Prefix) bool { return p.Addr() == addr.Addr() })
}

// Candidates returns the addresses at which r may be, the best first. The node's lock may be held.
func (d *Dialer) Candidates(r *roster.Record) []netip.AddrPort {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.candidates(r)
}

// candidates is Candidates while d.mu is held. A leaf has some only for other leaves at its own site.
func (d *Dialer) candidates(r *roster.Record) (addrs []netip.AddrPort) {
	if r.Leaf {
		p := d.paths[r.Key]
		for _, addr := range r.Addrs() {
			near := d.isOnLink(addr) || p != nil && p.sameSite && addr.Addr().IsPrivate()
			if near && d.LeafDirect && !d.isOwn(addr) {
				addrs = append(addrs, addr)
			}
		}
		return addrs
	}
	addrs = r.Addrs()
	if wire.HasOnePort(r.Instance) && !r.Observer {
		for _, m := range d.met[r.Name] {
			addrs = append(addrs, m.addr)
		}
	}
	return addrs
}

// standing says how far an address can be relied on.
type standing int

const (
	unknown  standing = iota // a search has to tell
	likely                   // the name was met there, and a search may find a better one
	presumed                 // it is the only one of its family, so it gets no proof before it fails
	proven
)

// choose returns the best address of r. d.mu is held.
func (d *Dialer) choose(r *roster.Record) (netip.AddrPort, standing) {
	candidates := d.candidates(r)
	if p := d.paths[r.Key]; p != nil && slices.Contains(candidates, p.winner) {
		return p.winner, proven
	}
	signed := len(r.Addrs())
	switch {
	case r.Leaf:
		return r.Addr, unknown
	case len(candidates) > signed:
		return candidates[signed], likely
	case d.isOwn(r.Addr) && wire.HasOnePort(r.Instance):
		return candidates[signed-1], unknown
	case signed == 1:
		return r.Addr, presumed
	}
	isV4 := r.Addr.Addr().Is4()
	rival := slices.IndexFunc(candidates, func(addr netip.AddrPort) bool { return addr != r.Addr && addr.Addr().Is4() == isV4 })
	hasFamily := slices.ContainsFunc(underlay.NetworksOf(d.Transport.Network), func(p netip.Prefix) bool { return p.Addr().Is4() == isV4 })
	switch {
	case !hasFamily:
		return candidates[signed-1], unknown
	case rival < 0:
		return r.Addr, presumed
	case r.Addr.Addr().IsPrivate() && !d.isOnLink(r.Addr):
		return candidates[rival], unknown
	}
	return r.Addr, unknown
}

// Addr returns the best address that is known for the member r. The node's lock may be held.
func (d *Dialer) Addr(r *roster.Record) netip.AddrPort {
	if r.Key == d.Transport.Name {
		return r.Addr
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	addr, _ := d.choose(r)
	return addr
}

// PacketAddr returns where packets for r go: to an address in its record that has proved it, or to the main one.
// It starts a search if that is needed, and does not wait. The node's lock may be held.
func (d *Dialer) PacketAddr(r *roster.Record) netip.AddrPort {
	if r.Leaf || r.Key == d.Transport.Name {
		return r.Addr
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	addr, standing := d.choose(r)
	if standing < presumed {
		d.searchIfDue(r)
	}
	if standing == proven && slices.Contains(r.Addrs(), addr) { // any other may be shared with further nodes
		return addr
	}
	return r.Addr
}

// AwaitAddr is Addr after a search, if one is needed.
func (d *Dialer) AwaitAddr(ctx context.Context, r *roster.Record) netip.AddrPort {
	d.mu.Lock()
	_, standing := d.choose(r)
	d.mu.Unlock()
	if standing == unknown && r.Key != d.Transport.Name {
		_, _ = d.awaitSearch(ctx, r) // after a failure, the dial of the best guess tells why
	}
	return d.Addr(r)
}

// search is a race of the candidates of one instance. All who need its result share it.
type search struct {
	begun  time.Time
	done   chan struct{}
	winner netip.AddrPort
	err    error
}

func (s *search) isRunning() bool {
	select {
	case <-s.done:
		return false
	default:
		return true
	}
}

// Search looks for another address of r, if it has several and no search has just run. It does not wait.
func (d *Dialer) Search(r *roster.Record) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if r.Leaf || len(d.candidates(r)) > 1 {
		d.searchIfDue(r)
	}
}

// searchIfDue returns the search that runs afterwards, or nil. d.mu is held.
func (d *Dialer) searchIfDue(r *roster.Record) *search {
	p := d.pathOf(r)
	if p.search != nil && p.search.isRunning() {
		return p.search
	}
	candidates := d.candidates(r)
	if !p.searches.isDue() || len(candidates) == 0 {
		return nil
	}
	if r.Leaf {
		p.searches.postpone(leafSearchPauses)
	} else {
		p.searches.postpone(memberSearchPauses)
	}
	return d.startSearch(r, p, candidates)
}

// awaitSearch returns the address that proves r now.
func (d *Dialer) awaitSearch(ctx context.Context, r *roster.Record) (netip.AddrPort, error) {
	asked := time.Now()
	err := errUntried
	for s := d.searchFor(r); s != nil; s = d.searchFor(r) {
		select {
		case <-s.done:
		case <-ctx.Done():
			return netip.AddrPort{}, context.Cause(ctx)
		}
		if s.err == nil || !s.begun.Before(asked) { // an earlier one may have failed before the network came back
			return s.winner, s.err
		}
		err = s.err
	}
	return netip.AddrPort{}, err
}

// searchFor returns the search that a dial of r can wait for, or nil. Between two searches only a member's main
// address, or one that has worked, is tried, and only if nothing else would dial it.
func (d *Dialer) searchFor(r *roster.Record) *search {
	d.mu.Lock()
	defer d.mu.Unlock()
	p := d.pathOf(r)
	s := d.searchIfDue(r)
	if addr, standing := d.choose(r); s == nil && !r.Leaf && (p.doubted || standing == unknown) {
		if standing == unknown {
			addr = r.Addr
		}
		s = d.startSearch(r, p, []netip.AddrPort{addr})
	}
	return s
}

// startSearch returns nil if the node is stopping. d.mu is held.
func (d *Dialer) startSearch(r *roster.Record, p *path, candidates []netip.AddrPort) *search {
	s := &search{begun: time.Now(), done: make(chan struct{})}
	started := d.Transport.Go(func() {
		s.winner, s.err = d.raceCandidates(r, candidates)
		d.mu.Lock()
		defer d.mu.Unlock()
		defer close(s.done)
		switch {
		case s.err == nil:
			if s.winner != cmp.Or(p.winner, r.Addr) {
				d.Log.Info("found another address of a node", "peer", r.Name, "addr", s.winner.String(), "advertised", r.Addr.String())
			}
			p.winner = s.winner
			p.doubted = false
			p.searches = retries{due: time.Now().Add(memberSearchPauses.Min)}
		case r.Leaf: // it has other ways, which should not wait for this one
			p.winner = netip.AddrPort{}
			p.doubted = false
		}
	})
	if !started {
		return nil
	}
	d.Counts.Searches.Add(1)
	p.search = s
	return s
}

// proof is the result of an attempt that leaves nothing open.
type proof struct{}

func (proof) Close() error { return nil }

// raceCandidates returns the first address at which r proves its name and instance.
func (d *Dialer) raceCandidates(r *roster.Record, candidates []netip.AddrPort) (netip.AddrPort, error) {
	var attempts []race.Attempt[proof]
	for _, addr := range candidates {
		run := func(ctx context.Context) (proof, error) { return proof{}, d.proveAt(ctx, r, addr) }
		attempts = append(attempts, race.Attempt[proof]{Run: run, Patience: searchGap})
	}
	_, winner, errs := race.First(d.Transport.Context(), attempts)
	if winner >= 0 {
		return candidates[winner], nil
	}
	// Only the word of all addresses, or of one that has proved itself before, says that the process is gone.
	if former := slices.Index(candidates[:len(errs)], d.known(r).winner); former >= 0 {
		return netip.AddrPort{}, errs[former]
	}
	var texts []string
	refusals := 0
	for i, err := range errs {
		texts = append(texts, fmt.Sprintf("at %v: %v", candidates[i], mlnet.Cause(err)))
		if err == mlnet.ErrOtherInstance || sockerr.Refused(err) {
			refusals++
		}
	}
	if refusals == len(d.Candidates(r)) {
		return netip.AddrPort{}, errs[0]
	}
	return netip.AddrPort{}, errors.New(strings.Join(texts, "; "))
}

func (d *Dialer) proveAt(ctx context.Context, r *roster.Record, addr netip.AddrPort) error {
	return d.ping(ctx, r, searchTime+4*d.roundTrip(r), func(ctx context.Context) (found, error) {
		return d.dialAt(ctx, Request{To: r}, addr)
	})
}

// ping returns nil if r proves its name and instance on the connection that dial makes.
func (d *Dialer) ping(ctx context.Context, r *roster.Record, timeout time.Duration, dial func(context.Context) (found, error)) error {
	ctx = mlnet.WithDial(ctx, func(ctx context.Context) (net.Conn, error) {
		f, err := dial(ctx)
		return f.Conn, err
	})
	err := d.Transport.Ping(ctx, r.Addr, r.Name, r.Key, timeout)
	if errors.Is(err, context.Canceled) {
		return mlnet.ErrNoAnswer
	}
	return err
}

// IsNeighbour reports whether the leaf r answers now at this node's own site.
func (d *Dialer) IsNeighbour(ctx context.Context, r *roster.Record) bool {
	if winner := d.known(r).winner; winner.IsValid() && d.proveAt(ctx, r, winner) == nil {
		return true
	}
	_, err := d.awaitSearch(ctx, r)
	return err == nil
}
