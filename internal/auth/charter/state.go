package charter

import (
	"bytes"
	"cmp"
	"crypto/x509"
	"errors"
	"maps"
	"slices"

	"github.com/parley-mesh/parley/internal/limit/lru"
)

// State is what one process knows. It is never changed; Merge returns another.
type State struct {
	cluster string
	anchors []*x509.Certificate // of ca.crt

	editions     editions
	charter      *Charter          // the editions, united
	named        []ID              // see grantsByName
	patterns     []string          // those that are not revoked
	issuerGrants []ID              // the grants of present and former issuers, sorted
	secrets      map[Digest][]byte // those that the editions name

	register     register
	restrictions uint64
	history      history

	// Caches. Each is replaced when the fields that it depends on change.
	deltas     *lru.SyncMap[Digest, *Delta]
	essentials *essentials
}

// NewState returns a state without a charter, which accepts those of the anchors and their successors.
func NewState(cluster string, anchors []*x509.Certificate) *State {
	return &State{cluster: cluster, anchors: anchors, charter: mergeCharters(), essentials: new(essentials)}
}

// Exists reports whether the cluster has a charter.
func (s *State) Exists() bool { return len(s.editions) > 0 }

// Charter returns the decisions in force, which must not be modified.
func (s *State) Charter() *Charter { return s.charter }

// Forked reports whether copies of the authority have decided apart. The next edition ends that.
func (s *State) Forked() bool { return len(s.editions) > 1 }

// Restrictions returns a number that grows whenever a certificate that was accepted may no longer be.
func (s *State) Restrictions() uint64 { return s.restrictions }

// Digest identifies the editions.
func (s *State) Digest() Digest { return s.Summary().Digest() }

func digestOfEditions(ids []byte) Digest { return digestOf("editions", ids) }

// Summary describes the state for Beyond.
func (s *State) Summary() (summary Summary) {
	if !s.Exists() {
		return nil
	}
	for _, sum := range s.register.sums {
		summary = append(summary, sum[:]...)
	}
	for _, e := range s.editions {
		summary = append(summary, e.id[:]...)
	}
	return summary
}

// SummaryForUnknown returns a summary that lists only those editions that the other summary lists too. It tells a
// caller that is not authenticated which of its editions are missing here, and nothing else.
func (s *State) SummaryForUnknown(other Summary) Summary {
	summary := make(Summary, sumsSize)
	for _, e := range s.editions {
		if other.hasEdition(e.id) {
			summary = append(summary, e.id[:]...)
		}
	}
	return summary
}

// MissingFrom returns what a state with that summary may lack, and the secrets. With nil it returns everything.
func (s *State) MissingFrom(other Summary) Bundle {
	return s.bundleMissingFrom(other, s.register.missingFrom(other))
}

func (s *State) bundleMissingFrom(other Summary, certs []*NodeCert) (b Bundle) {
	for _, e := range s.editions {
		if !other.hasEdition(e.id) {
			b.Editions = append(b.Editions, e.SignedCharter)
		}
	}
	for _, p := range certs {
		b.NodeCerts = append(b.NodeCerts, p.Bytes())
	}
	b.Secrets = slices.SortedFunc(maps.Values(s.secrets), bytes.Compare)
	return b
}

// provenance says whether the signatures of passes need a check.
type provenance int

const (
	fromUntrusted provenance = iota
	fromOwnFile              // checking a thousand passes would cost each command a tenth of a second
)

// Merge returns the state with all that is genuine in b, and the part of b that was news. The error is about
// something that was not taken; the rest applies all the same.
func (s *State) Merge(b Bundle) (next *State, added Bundle, err error) {
	return s.merge(b, fromUntrusted)
}

func (s *State) merge(b Bundle, from provenance) (next *State, added Bundle, err error) {
	next = new(*s)
	rebuilt, deltaErr := s.rebuild(b.Delta)
	added.Editions, err = next.addEditions(slices.Concat(b.Editions, rebuilt))
	added.Secrets = next.addSecrets(b.Secrets)

	var candidates []candidate
	if len(added.Editions) > 0 {
		next.history = s.historyAfter(next)
		// The editions may void passes.
		for _, p := range s.register.missingFrom(nil) {
			candidates = append(candidates, candidate{NodeCert: p, from: fromOwnFile})
		}
		next.register = register{}
	}
	offered, malformed := next.candidatesOf(b.NodeCerts, from)
	var forged error
	added.NodeCerts, forged = next.addNodeCerts(append(candidates, offered...))
	if added.IsZero() {
		next = s
	}
	return next, added, cmp.Or(deltaErr, err, malformed, forged)
}

func (s *State) addEditions(offered []SignedCharter) (added []SignedCharter, failure error) {
	if len(offered) > maxForks {
		return nil, errors.New("it has too many charters")
	}
	for _, raw := range offered {
		if s.editions.has(raw.digest(s.cluster)) {
			continue
		}
		e, err := raw.open(s.cluster, s.anchors)
		if err == nil {
			s.editions, err = s.editions.with(e)
		}
		if err == nil && s.editions.has(e.id) {
			added = append(added, raw)
		}
		failure = cmp.Or(failure, err)
	}
	switch {
	case len(added) == 0:
	case len(s.editions) == 1:
		s.setCharter(s.editions[0].charter) // a copy would double the memory of a large charter
	default:
		var charters []*Charter
		for _, e := range s.editions {
			charters = append(charters, e.charter)
		}
		s.setCharter(mergeCharters(charters...))
	}
	return added, failure
}

func (s *State) setCharter(c *Charter) {
	s.charter = c
	s.restrictions++
	s.deltas = new(lru.SyncMap[Digest, *Delta])
	s.essentials = new(essentials)
	s.named, s.patterns = grantsByName(c)
	s.issuerGrants = nil
	for id, g := range c.Grants {
		if g.Appointed != 0 {
			s.issuerGrants = append(s.issuerGrants, id)
		}
	}
	slices.SortFunc(s.issuerGrants, ID.compare)
}

const gossipKeySize = 32

func digestOfSecret(secret []byte) Digest { return digestOf("gossip key", secret) }

// addSecrets keeps only the secrets that the editions name. So whoever has a key also has the revocations that it
// was made for.
func (s *State) addSecrets(offered [][]byte) (added [][]byte) {
	offered = offered[:min(len(offered), maxForks)]
	kept := make(map[Digest][]byte)
	for _, e := range s.editions {
		digest := e.charter.GossipKey.Digest
		if secret, known := s.secrets[digest]; known {
			kept[digest] = secret
		} else if i := slices.IndexFunc(offered, func(secret []byte) bool { return digestOfSecret(secret) == digest }); i >= 0 {
			kept[digest] = offered[i]
			added = append(added, offered[i])
		}
	}
	s.secrets = kept
	return added
}

// GossipKey returns the key to use, or nil while a secret is missing. It depends on the secrets of all editions,
// since a node that one of them revokes may have the secret of another.
func (s *State) GossipKey() []byte {
	if !s.Exists() || slices.ContainsFunc(s.editions, func(e *edition) bool { return s.secrets[e.charter.GossipKey.Digest] == nil }) {
		return nil
	}
	key := digestOf("gossip", slices.SortedFunc(maps.Values(s.secrets), bytes.Compare)...)
	return key[:]
}

// LacksGossipKey reports whether a secret of the charter has not arrived.
func (s *State) LacksGossipKey() bool { return s.Exists() && s.GossipKey() == nil }

// candidate is a pass on its way into the register.
type candidate struct {
	*NodeCert
	from provenance
	raw  []byte // nil if the register has had it
}

// candidatesOf returns the passes that may be news, the latest first. So each slot of the register costs one check
// and is passed on once, however many passes a thief has signed for it.
func (s *State) candidatesOf(offered [][]byte, from provenance) (candidates []candidate, malformed error) {
	for _, raw := range offered {
		if p, err := ParseNodeCert(s.cluster, raw); err != nil {
			malformed = err
		} else if s.charter.Grants[p.Grant].isOpenTo(p.Key) && s.register.wants(p) {
			candidates = append(candidates, candidate{NodeCert: p, from: from, raw: raw})
		}
	}
	slices.SortFunc(candidates, func(a, b candidate) int { return compareExpiry(b.NodeCert, a.NodeCert) })
	return candidates, malformed
}

// addNodeCerts registers the genuine passes. One may prove the issuer of others, so it repeats while it makes progress.
// Those that the charter does not know yet come again with the next comparison.
func (s *State) addNodeCerts(candidates []candidate) (added [][]byte, forged error) {
	if len(candidates) > 0 {
		s.register = s.register.clone()
	}
	for progress := true; progress; {
		progress = false
		var waiting []candidate
		for _, c := range candidates {
			// No honest node sends a forgery, so the first one ends the work for its sender.
			if IsPattern(s.charter.Grants[c.Grant].Name) || !s.register.wants(c.NodeCert) || forged != nil && c.raw != nil {
				continue
			}
			switch _, err := s.verify(c.NodeCert, c.from); err {
			case ErrUnknownIssuer:
				waiting = append(waiting, c)
			case ErrForged:
				forged = errors.New("the register's entry for " + c.Name + " is forged")
			case nil:
				progress = true
				s.enter(c.NodeCert)
				if c.raw != nil {
					added = append(added, c.raw)
				}
			}
		}
		candidates = waiting
	}
	return added, forged
}

func (s *State) enter(p *NodeCert) {
	switch keys := s.keysOf(p.Grant); {
	case len(keys) == 1 && !keys[0].Equal(p.Key):
		s.restrictions++ // the name is contested from now on
	case len(keys) == 0 && s.hasRival(p.Grant):
		s.restrictions++ // the node may have taken the name from another
	}
	s.register.put(p)
	if s.isEssential(p.Grant) {
		s.essentials = new(essentials)
	}
}

// IsUnregistered reports whether a pass claims a use of a single invitation that the state does not know about.
func (s *State) IsUnregistered(p *NodeCert) bool {
	g, known := s.charter.Grants[p.Grant]
	if !known || IsPattern(g.Name) || len(g.Keys) > 0 || len(p.signature) == 0 {
		return false
	}
	return !slices.ContainsFunc(s.register.keys(p.Grant), p.Key.Equal)
}

// Anchors returns the authorities of NewState.
func (s *State) Anchors() []*x509.Certificate { return s.anchors }

// Authorities returns those whose own certificates are accepted, and those that have handed over: of the anchors,
// and of the charter.
func (s *State) Authorities(anchors []*x509.Certificate) (trusted, retired []*x509.Certificate) {
	all := slices.Clone(anchors)
	for _, e := range s.editions {
		all = append(all, e.chain...)
	}
	for _, der := range s.charter.Trusted {
		if authority, err := x509.ParseCertificate(der); err == nil {
			all = append(all, authority)
		}
	}
	for i, authority := range all {
		switch {
		case slices.ContainsFunc(all[:i], authority.Equal):
		case s.Retires(authority):
			retired = append(retired, authority)
		default:
			trusted = append(trusted, authority)
		}
	}
	return trusted, retired
}

// Retires reports whether an authority has handed over to another.
func (s *State) Retires(authority *x509.Certificate) bool {
	return slices.ContainsFunc(s.editions, func(e *edition) bool { return e.retires(authority) })
}
