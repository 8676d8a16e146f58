package sp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"time"

	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/await"
)

// PeerInfo describes a connection, or a dialed address that is not currently connected.
type PeerInfo struct {
	URL    string   // the dialed address; "" for an accepted connection
	Node   string   // the provider of a followed name, or ""
	Remote net.Addr // nil without a connection
	Name   string   // the peer's authenticated name, or ""

	Connected bool      // whether there is a connection
	Since     time.Time // when the connection was established or lost
	Err       error     // without a connection: the error of the last attempt or connection, if any

	// RTT is the shortest recent round trip that the kernel measured, or else the duration of the
	// SP handshake. Zero means unknown.
	RTT time.Duration

	QueuedMessages, QueuedBytes int // accepted and not yet written

	Skipped uint64 // messages skipped because this connection's queue was full
}

// Peers returns the connections, and the dialed addresses that are not currently connected. Dialed peers come
// first, sorted by node and URL. Accepted peers follow, oldest first.
//
// A node that may offer a followed name but did not report its services in time is listed among the dialed
// peers, with no URL and the error cluster.ErrNotFetched.
func (s *Socket) Peers() []PeerInfo {
	overdue := s.overdueNodes()
	s.mu.Lock()
	peers := make([]PeerInfo, 0, len(s.dialings)+len(s.snapshot()))
	links := make([]*link, 0, cap(peers))
	for d := range s.dialings {
		peers, links = append(peers, PeerInfo{URL: d.url, Node: d.node, Since: d.since, Err: d.err}), append(links, d.link)
	}
	peers, links = append(peers, overdue...), append(links, make([]*link, len(overdue))...)
	dialed := len(peers)
	for _, l := range s.snapshot() {
		if l.from == nil && l.ctx.Err() == nil {
			peers, links = append(peers, PeerInfo{Since: l.since}), append(links, l)
		}
	}
	s.mu.Unlock()
	for i, l := range links {
		if l != nil {
			peers[i].connected(l)
		}
	}
	order := func(a, b PeerInfo) int {
		return cmp.Or(cmp.Compare(a.Node, b.Node), cmp.Compare(a.URL, b.URL), a.Since.Compare(b.Since))
	}
	slices.SortFunc(peers[:dialed], order)
	slices.SortFunc(peers[dialed:], order)
	return peers
}

// overdueNodes returns the nodes that may offer a followed name, but whose services could not be fetched in time.
func (s *Socket) overdueNodes() (nodes []PeerInfo) {
	s.mu.Lock()
	followings := slices.Clone(s.followings)
	s.mu.Unlock()
	for _, f := range followings {
		overdue := selectProviders(access.HostOf(f.dir).Overdue(f.service), f.node, f.after)
		s.mu.Lock()
		for d := range s.dialings {
			if d.of == f {
				delete(overdue, d.node)
			}
		}
		s.mu.Unlock()
		for node, err := range overdue {
			nodes = append(nodes, PeerInfo{Node: node, Err: err})
		}
	}
	return nodes
}

func (p *PeerInfo) connected(l *link) {
	p.Connected, p.Remote, p.Name = true, l.remote, l.pipe.peer.name
	p.RTT = l.pipe.rtt()
	p.QueuedMessages, p.QueuedBytes = l.out.Pending()
	p.Skipped = l.skipped.Load()
}

// WaitConnected blocks until the socket has n connections. If ctx is done first, the error matches the
// context's cause and explains what prevented the connections.
func (s *Socket) WaitConnected(ctx context.Context, n int) error {
	have := 0
	err := s.await(ctx, func() bool {
		have = 0
		for _, l := range s.snapshot() {
			if l.ctx.Err() == nil && !l.retired.Load() {
				have++
			}
		}
		return have >= n
	})
	switch {
	case err == nil:
		return nil
	case err != ErrClosed:
		err = fmt.Errorf("%d of %d connections: %w%s", have, n, err, s.missingReason())
	}
	return callError("wait for peers of", s.label(), err)
}

func (s *Socket) awaitDirectories(ctx context.Context) error {
	var unknown *following
	err := s.await(ctx, func() bool {
		return !slices.ContainsFunc(s.followings, func(f *following) bool { unknown = f; return !f.listed })
	})
	switch {
	case s.isDraining():
		return ErrClosed
	case err != nil:
		return fmt.Errorf("the directory has not listed the providers of %s: %w", unknown.service, err)
	}
	return nil
}

// await waits until ok returns true, calling it with mu held after each change. It fails with the cause of ctx or with
// ErrClosed.
func (s *Socket) await(ctx context.Context, ok func() bool) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case s.changed.Await(&s.mu, ctx.Done(), s.draining, ok):
		return nil
	case s.isDraining():
		return ErrClosed
	}
	return await.Cause(ctx)
}

func (s *Socket) missingReason() string {
	for _, p := range s.Peers() {
		if p.Err != nil {
			who := cmp.Or(p.URL, p.Node)
			if p.Node != "" && p.URL != "" {
				who = p.Node + " at " + p.URL
			}
			return fmt.Sprintf(" (%s: %v)", who, p.Err)
		}
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range s.followings {
		if !f.hasProvidersLocked() {
			return " (" + f.errUnoffered().Error() + ")"
		}
	}
	return ""
}

// hasProvidersLocked reports whether the name has a provider. The caller holds the socket's mu.
func (f *following) hasProvidersLocked() bool {
	for d := range f.s.dialings {
		if d.of == f {
			return true
		}
	}
	return false
}

func (f *following) errUnoffered() error {
	if f.node != "" {
		return errors.New(f.node + " does not offer " + f.service)
	}
	return errors.New("no node offers " + f.service)
}

func (s *Socket) label() string {
	if url := s.URL(); url != "" {
		return url
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.followings) > 0 {
		return s.followings[0].service
	}
	first := ""
	for d := range s.dialings {
		first = min(cmp.Or(first, d.url), d.url)
	}
	return cmp.Or(first, s.role.info.SelfName)
}
