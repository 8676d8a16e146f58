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

// State is one process's view of the charter and the register. It is immutable; Merge returns a new State.
type State struct {
	cluster string
	anchors []*x509.Certificate // the CAs in ca.crt

	editions     editions
	charter      *Charter // union of the editions
	named        []ID
	patterns     []string          // unrevoked patterns
	issuerGrants []ID              // grants of current and former issuers, sorted
	secrets      map[Digest][]byte // gossip secrets that the editions refer to

	register     register
	restrictions uint64
	history      history

	// Caches. Each is replaced when the fields that it depends on change.
	deltas     *lru.SyncMap[Digest, *Delta]
	essentials *essentials
}

// NewState returns a State without a charter. It accepts charters signed by one of the anchors or their successors.
func NewState(cluster string, anchors []*x509.Certificate) *State {
	return &State{cluster: cluster, anchors: anchors, charter: mergeCharters(), essentials: new(essentials)}
}

func (s *State) Exists() bool { return len(s.editions) > 0 }

// Charter returns the decisions that are in effect. The result must not be modified.
func (s *State) Charter() *Charter { return s.charter }

// Forked reports whether copies of the CA have signed diverging editions. The next edition merges them.
func (s *State) Forked() bool { return len(s.editions) > 1 }

// Restrictions returns a counter that increases whenever a previously accepted certificate may have become invalid.
func (s *State) Restrictions() uint64 { return s.restrictions }

func (s *State) Digest() Digest { return s.Summary().Digest() }

func digestOfEditions(ids []byte) Digest { return digestOf("editions", ids) }

// Summary returns the description of s that a peer passes to MissingFrom.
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

// SummaryForUnknown returns a summary for an unauthenticated peer whose own summary is other. It lists only the
// editions that both sides have, so the peer learns only which of its editions s lacks.
func (s *State) SummaryForUnknown(other Summary) Summary {
	summary := make(Summary, sumsSize)
	for _, e := range s.editions {
		if other.hasEdition(e.id) {
			summary = append(summary, e.id[:]...)
		}
	}
	return summary
}

// MissingFrom returns everything that a state with the given summary may lack, including the secrets. If other is
// nil, it returns the whole state.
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

// provenance determines whether the signatures on node certificates must be verified.
type provenance int

const (
	fromUntrusted provenance = iota
	fromOwnFile              // trusted, because verifying a thousand certificates would add 0.1 s to each command
)

// Merge returns a state that includes the valid contents of b, and the part of b that was new. An error describes
// something that was rejected. The rest is still merged, except that the certificates that are checked after a forged
// one are skipped.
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
		// New editions may invalidate certificates, so rebuild the register.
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

// addSecrets keeps only the secrets that the editions refer to. A node that has a gossip key therefore also has the
// revocations that caused the key to be replaced.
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

// GossipKey returns the key to use, or nil while a secret is missing. The key is derived from the secrets of all
// editions, because a node that one edition revokes may know the secret of another.
func (s *State) GossipKey() []byte {
	if !s.Exists() || slices.ContainsFunc(s.editions, func(e *edition) bool { return s.secrets[e.charter.GossipKey.Digest] == nil }) {
		return nil
	}
	key := digestOf("gossip", slices.SortedFunc(maps.Values(s.secrets), bytes.Compare)...)
	return key[:]
}

func (s *State) LacksGossipKey() bool { return s.Exists() && s.GossipKey() == nil }

type candidate struct {
	*NodeCert
	from provenance
	raw  []byte // nil if the certificate was already registered
}

// candidatesOf parses the offered certificates and returns those that may be new, latest expiry first. In that order,
// only the newest certificate for each key and issuer is verified and forwarded, however many an attacker has signed.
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

// addNodeCerts registers the valid candidates. It makes several passes, because one certificate may establish the
// issuer of others. Certificates that cannot be verified yet are dropped; a peer will offer them again.
func (s *State) addNodeCerts(candidates []candidate) (added [][]byte, forged error) {
	if len(candidates) > 0 {
		s.register = s.register.clone()
	}
	for progress := true; progress; {
		progress = false
		var waiting []candidate
		for _, c := range candidates {
			// Honest nodes never send a forgery, so after the first one, ignore the sender's remaining certificates.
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
		s.restrictions++ // the name is now contested
	case len(keys) == 0 && s.hasRival(p.Grant):
		s.restrictions++ // this node may have superseded another with the same name
	}
	s.register.put(p)
	if s.isEssential(p.Grant) {
		s.essentials = new(essentials)
	}
}

// IsUnregistered reports whether p claims to have used a single-name invitation, and s has no record of that use.
func (s *State) IsUnregistered(p *NodeCert) bool {
	g, known := s.charter.Grants[p.Grant]
	if !known || IsPattern(g.Name) || len(g.Keys) > 0 || len(p.signature) == 0 {
		return false
	}
	return !slices.ContainsFunc(s.register.keys(p.Grant), p.Key.Equal)
}

func (s *State) Anchors() []*x509.Certificate { return s.anchors }

// Authorities splits the given anchors and the charter's CAs into those whose certificates are accepted and those
// that have been replaced.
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

func (s *State) Retires(authority *x509.Certificate) bool {
	return slices.ContainsFunc(s.editions, func(e *edition) bool { return e.retires(authority) })
}
