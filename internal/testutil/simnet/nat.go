package simnet

import (
	"net/netip"
	"slices"
	"time"
)

// NAT is a kind of router. Like Linux's masquerade, every kind admits packets only from an address and port that the
// host has sent to.
type NAT int

const (
	NATDrops   NAT = iota // keeps a host's port if it is free, and drops unsolicited dials
	NATRejects            // keeps ports too, and answers unsolicited dials with a reset
	NATRandom             // picks a random port for each destination, and drops unsolicited dials; defeats a simultaneous open
)

const flowIdle = 30 * time.Second

// A flow is a router's UDP mapping.
type flow struct {
	private, public, remote netip.AddrPort
	used                    time.Time
}

func (s *Site) outsideLocked(ip netip.Addr) (public netip.Addr, shared bool) {
	for _, r := range s.rules {
		if r.private == netip.AddrPortFrom(ip, 0) {
			return r.public.Addr(), false
		}
	}
	if !ip.IsPrivate() {
		return ip, false
	}
	return s.public, true
}

func (s *Site) insideLocked(public netip.AddrPort) (private netip.AddrPort, ok bool) {
	for _, r := range s.rules {
		switch {
		case r.public.Addr() == public.Addr():
			return netip.AddrPortFrom(r.private.Addr(), public.Port()), true
		case r.public.Port() == public.Port() && public.Addr() == s.public:
			return r.private, true
		}
	}
	return netip.AddrPort{}, false
}

func (s *Site) translateLocked(private netip.AddrPort, taken func(public netip.AddrPort) bool) netip.AddrPort {
	ip, shared := s.outsideLocked(private.Addr())
	public := netip.AddrPortFrom(ip, private.Port())
	if !shared || s.nat != NATRandom && !taken(public) {
		return public
	}
	for {
		public = netip.AddrPortFrom(ip, randomPort(&s.ports))
		if public.Port() != private.Port() && !taken(public) {
			return public
		}
	}
}

func (s *Site) streamOutLocked(private, remote netip.AddrPort) netip.AddrPort {
	public := s.translateLocked(private, func(public netip.AddrPort) bool {
		stands := func(c *stream) bool { return c.peer.remote == public && c.remote == remote && !c.closed }
		waits := func(d *dial) bool { return d.seenAs == public && d.to == remote }
		return slices.ContainsFunc(s.n.streams, stands) || slices.ContainsFunc(s.n.opening, waits)
	})
	s.dialers[public.Port()] = private.Addr()
	return public
}

func (s *Site) datagramOutLocked(private, remote netip.AddrPort) netip.AddrPort {
	ip, _ := s.outsideLocked(private.Addr())
	f := s.findFlowLocked(func(f *flow) bool { return f.private == private && f.remote == remote && f.public.Addr() == ip })
	if f == nil {
		public := s.translateLocked(private, func(public netip.AddrPort) bool { return s.flowAtLocked(public, remote) != nil })
		f = &flow{private: private, public: public, remote: remote}
		s.flows = append(s.flows, f)
	}
	f.used = time.Now()
	return f.public
}

func (s *Site) datagramInLocked(public, remote netip.AddrPort) (private netip.AddrPort, ok bool) {
	f := s.flowAtLocked(public, remote)
	if f == nil {
		private, ok = s.insideLocked(public)
		if !ok {
			return private, false
		}
		f = &flow{private: private, public: public, remote: remote}
		s.flows = append(s.flows, f)
	}
	f.used = time.Now()
	return f.private, true
}

func (s *Site) flowAtLocked(public, remote netip.AddrPort) *flow {
	return s.findFlowLocked(func(f *flow) bool { return f.public == public && f.remote == remote })
}

func (s *Site) findFlowLocked(match func(*flow) bool) *flow {
	oldest := time.Now().Add(-flowIdle)
	s.flows = slices.DeleteFunc(s.flows, func(f *flow) bool { return f.used.Before(oldest) })
	if i := slices.IndexFunc(s.flows, match); i >= 0 {
		return s.flows[i]
	}
	return nil
}
