package charter

import (
	"bytes"
	"cmp"
	"crypto"
	"crypto/x509"
	"encoding/json"
	"errors"
	"slices"
	"time"
)

// Authority is what signs a charter.
type Authority struct {
	Cluster     string
	Certificate *x509.Certificate
	Key         crypto.Signer

	// CheckPolicy parses a policy as a node does, so that the CA never signs one that nodes cannot read.
	CheckPolicy func(text []byte) (warnings []string, err error)
}

// Editor changes the charter on behalf of the CA. The "parley ca" commands give it the editions that they know, record
// decisions in a draft (editor_decisions.go), and sign the draft. It writes no file, and is not safe for concurrent
// use.
type Editor struct {
	authority Authority
	handovers []Handover // that leads to the authority
	state     *State
	draft     *Charter
	newKey    bool // the next edition gets a new gossip key
	allKeys   bool // the next edition lists the keys of all enrolled nodes

	// See grantsNamed.
	byName  map[string][]ID
	indexed *Charter
}

// grantsNamed returns the draft's grants for a name or a pattern, in no order. It builds its index once for each draft,
// so that a command with thousands of names takes linear time.
func (d *Editor) grantsNamed(name string) []ID {
	if d.indexed != d.draft {
		d.byName, d.indexed = make(map[string][]ID), d.draft
		for id, g := range d.draft.Grants {
			d.byName[g.Name] = append(d.byName[g.Name], id)
		}
	}
	return d.byName[name]
}

// insert puts a grant into the draft.
func (d *Editor) insert(id ID, g Grant) {
	if others := d.grantsNamed(g.Name); !slices.Contains(others, id) {
		d.byName[g.Name] = append(others, id)
	}
	d.draft.Grants[id] = g
}

// NewEditor returns an Editor without a charter.
func NewEditor(a Authority) *Editor {
	return &Editor{
		authority: a,
		handovers: []Handover{{Authority: a.Certificate.Raw}},
		state:     NewState(a.Cluster, []*x509.Certificate{a.Certificate}),
		draft:     mergeCharters(),
	}
}

// Authority returns the certificate of the authority that signs.
func (d *Editor) Authority() *x509.Certificate { return d.authority.Certificate }

// State returns what the desk has learnt and signed. Decisions show there after Sign.
func (d *Editor) State() *State { return d.state }

// Merge takes an encoded Bundle: from the authority's file, from the cluster, or a node's file. It comes before
// the decisions.
//
// Errors: ErrReplaced if this authority has handed over, ErrNotSigned, or that the bundle is damaged.
func (d *Editor) Merge(encoded []byte) error {
	b, err := ParseBundle(encoded)
	if err != nil {
		return err
	}
	b.Editions = slices.DeleteFunc(b.Editions, d.isOfPredecessor) // a node may not have heard of the handover yet
	d.state, _, err = d.state.Merge(b)
	d.draft = mergeCharters(d.draft, d.state.charter)
	if d.state.Retires(d.authority.Certificate) {
		return ErrReplaced
	}
	for _, e := range d.state.editions {
		if len(e.Handovers) >= len(d.handovers) {
			d.handovers = e.Handovers
		}
	}
	return err
}

func (d *Editor) isOfPredecessor(e SignedCharter) bool {
	last := len(e.Handovers) - 1
	return last >= 0 && last < len(d.handovers)-1 && bytes.Equal(e.Handovers[last].Authority, d.handovers[last].Authority)
}

func (d *Editor) nextStamp() Stamp {
	d.draft.Stamp = max(d.draft.Stamp+1, Stamp(time.Now().UnixMilli()))
	return d.draft.Stamp
}

// HandOver makes next the authority, which signs from now on. Nodes then reject the editions and the certificates
// of the present one, except the certificates that were adopted.
func (d *Editor) HandOver(next Authority) (err error) {
	if next.Cluster != d.authority.Cluster || d.state.Retires(next.Certificate) || KeyOf(next.Key.Public()).Equal(KeyOf(d.authority.Key.Public())) {
		return errors.New("the successor must be a new CA for the same cluster")
	}
	h := Handover{Authority: next.Certificate.Raw}
	if h.Signature, err = sign(d.authority.Key, h.signed(next.Cluster)); err != nil {
		return err
	}
	d.handovers = append(slices.Clone(d.handovers), h)
	d.authority = next
	d.newKey = true
	d.allKeys = true // nodes get this edition whole anyway
	return nil
}

// Sign makes the next edition, which also lists keys of nodes that have enrolled (editor_keys.go). The result is an
// encoded Bundle of all that the Editor knows. It is a secret, since it may have the gossip key.
func (d *Editor) Sign() ([]byte, error) {
	d.listKeys()
	d.draft.Lifetime = cmp.Or(d.draft.Lifetime, Lifetime)
	stamp := d.nextStamp()
	var b Bundle
	if d.newKey || len(d.state.editions) != 1 { // of a fork's keys, each may be known to a node that the other revokes
		secret := randomBytes(gossipKeySize)
		d.draft.GossipKey = GossipKey{stamp, digestOfSecret(secret)}
		b.Secrets = [][]byte{secret}
	}
	e, err := d.signCharter(d.draft)
	if err != nil {
		return nil, err
	}
	b.Editions = []SignedCharter{e}
	if d.state, _, err = d.state.Merge(b); err != nil {
		return nil, err
	}
	d.newKey, d.allKeys = false, false
	return d.state.MissingFrom(nil).Encode(), nil
}

func (d *Editor) signCharter(c *Charter) (SignedCharter, error) {
	text, err := json.Marshal(c)
	if err != nil {
		return SignedCharter{}, err
	}
	e := SignedCharter{Handovers: d.handovers, Charter: text}
	digest := e.digest(d.authority.Cluster)
	e.Signature, err = sign(d.authority.Key, digest[:])
	return e, err
}
