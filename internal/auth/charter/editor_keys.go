package charter

import (
	"encoding/json"
	"slices"
)

// The register makes a named invitation single-use as long as the issuers are honest. Once an edition lists the node's
// key, not even a compromised issuer can reuse the invitation. However, every node receives each changed grant, so
// after a mass enrollment the keys would delay a revocation. An edition of a large charter therefore normally adds only
// a few keys. The others stay in the register, which the CA stores together with the charter.

const (
	// smallCharter is the number of grants up to which every edition lists all keys.
	smallCharter = 128

	// keyBudget is roughly how many bytes of changed grants an edition of a large charter spends on keys that are not
	// urgent.
	keyBudget = 1500
)

func (c *Charter) isLarge() bool { return len(c.Grants) > smallCharter }

// ListAllKeys makes the next edition list the keys of all nodes that have used a named invitation.
func (d *Editor) ListAllKeys() { d.allKeys = true }

// KeyBacklog returns how many enrolled nodes wait for a large charter to list their keys. For a small charter it returns
// 0, because the next edition lists all keys.
func (d *Editor) KeyBacklog() int {
	if !d.draft.isLarge() {
		return 0
	}
	return len(d.unlisted())
}

func (d *Editor) unlisted() (grants []ID) {
	for id, g := range d.draft.Grants {
		if len(g.Keys) == 0 && len(d.state.keysOf(id)) > 0 {
			grants = append(grants, id)
		}
	}
	slices.SortFunc(grants, func(a, b ID) int { return d.draft.latestFirst(b, a) })
	return grants
}

func (d *Editor) listKeys() {
	// Evaluate against the draft, because a new invitation can make an entry essential.
	next := *d.state
	next.setCharter(d.draft)
	budget := keyBudget
	for _, id := range d.unlisted() {
		g := d.draft.Grants[id]
		g.Keys = d.state.keysOf(id)
		// If this entry evicts a machine, because the invitation was used twice or the name has another grant in use,
		// the gossip key must be replaced.
		evicts := len(g.Keys) > 1 || d.state.sharesName(id)
		// An essential entry cannot wait, because leaves need a copy of it until its key is listed.
		canWait := d.draft.isLarge() && !d.allKeys && !evicts && !next.isEssential(id)
		if canWait && budget <= 0 {
			continue
		}
		if canWait {
			text, _ := json.Marshal(g) // cannot fail
			budget -= len(text)
		}
		d.draft.Grants[id] = g
		d.newKey = d.newKey || evicts
	}
}
