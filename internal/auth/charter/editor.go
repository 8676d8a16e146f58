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

type Authority struct {
	Cluster     string
	Certificate *x509.Certificate
	Key         crypto.Signer

	// CheckPolicy parses a policy as a node does, so that the CA never signs one that nodes cannot read.
	CheckPolicy func(text []byte) (warnings []string, err error)
}

// Editor changes the charter on behalf of the CA. The "parley ca" commands merge all known editions into it, record
// decisions in a draft (editor_decisions.go), and sign the draft. An Editor writes no files, and is not safe for
// concurrent use.
type Editor struct {
	authority Authority
	handovers []Handover // the chain of CAs that ends with authority
	state     *State
	draft     *Charter
	newKey    bool // the next edition gets a new gossip key
	allKeys   bool // the next edition lists all keys in the register

	byName  map[string][]ID
	indexed *Charter
}

// grantsNamed uses an index, so that a command with thousands of names takes linear time. The result is in no
// particular order.
func (d *Editor) grantsNamed(name string) []ID {
	if d.indexed != d.draft {
		d.byName, d.indexed = make(map[string][]ID), d.draft
		for id, g := range d.draft.Grants {
			d.byName[g.Name] = append(d.byName[g.Name], id)
		}
	}
	return d.byName[name]
}

func (d *Editor) insert(id ID, g Grant) {
	if others := d.grantsNamed(g.Name); !slices.Contains(others, id) {
		d.byName[g.Name] = append(others, id)
	}
	d.draft.Grants[id] = g
}

func NewEditor(a Authority) *Editor {
	return &Editor{
		authority: a,
		handovers: []Handover{{Authority: a.Certificate.Raw}},
		state:     NewState(a.Cluster, []*x509.Certificate{a.Certificate}),
		draft:     mergeCharters(),
	}
}

func (d *Editor) Authority() *x509.Certificate { return d.authority.Certificate }

// State returns the merged and signed editions. It includes the draft's decisions only after Sign.
func (d *Editor) State() *State { return d.state }

// Merge adds an encoded Bundle, from the CA's file, the cluster or a node's file, to the Editor's state. Call it
// before making decisions.
//
// It returns ErrReplaced if this CA has been replaced by another, ErrNotSigned, or an error for a damaged bundle.
func (d *Editor) Merge(encoded []byte) error {
	b, err := ParseBundle(encoded)
	if err != nil {
		return err
	}
	b.Editions = slices.DeleteFunc(b.Editions, d.isOfPredecessor) // the source may not know about the handover yet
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

// HandOver replaces the CA with next, which signs all further editions. Nodes then reject the old CA's editions and
// certificates, except for adopted certificates.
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
	d.allKeys = true // nodes receive this edition in full anyway
	return nil
}

// Sign signs the draft as the next edition, after adding the keys of enrolled nodes (editor_keys.go). It returns the
// Editor's whole state as an encoded Bundle. The result is secret, because it may contain the gossip key.
func (d *Editor) Sign() ([]byte, error) {
	d.listKeys()
	d.draft.Lifetime = cmp.Or(d.draft.Lifetime, Lifetime)
	stamp := d.nextStamp()
	var b Bundle
	// The first edition needs a key. After a fork, each branch's key may be known to a node that another branch
	// revokes.
	if d.newKey || len(d.state.editions) != 1 {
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
