package charter

import (
	"cmp"
	"crypto/x509"
	"slices"
)

type ChangeKind string

// The kinds of a Change. Each reads as a phrase, followed by the name if the change has one.
const (
	ChangeInvitation  ChangeKind = "the invitation for"
	ChangeAdmission   ChangeKind = "the admission of"
	ChangeWithdrawal  ChangeKind = "the withdrawal of the invitation for"
	ChangeRevocation  ChangeKind = "the revocation of"
	ChangeAppointment ChangeKind = "the appointment of the issuer"
	ChangeDismissal   ChangeKind = "the dismissal of the issuer"
	ChangePolicy      ChangeKind = "the policy"
	ChangeTrust       ChangeKind = "the trust in another CA"
	ChangeAuthority   ChangeKind = "the replacement of the CA"
	ChangeGossipKey   ChangeKind = "a new gossip key"
)

// Change is a decision that one replica of the charter has and another lacks.
type Change struct {
	Kind  ChangeKind
	Name  string // a node, a pattern or serial:SERIAL; empty if the change concerns the whole cluster
	Grant ID     // zero unless the change concerns one grant
}

func (c Change) String() string {
	if c.Name == "" {
		return string(c.Kind)
	}
	return string(c.Kind) + " " + c.Name
}

// Replica returns the state that a node would have with only the encoded Bundle, for comparison with the Editor's
// state. It ignores anything that neither this CA nor a predecessor has signed.
func (d *Editor) Replica(encoded []byte) *State {
	anchors := []*x509.Certificate{d.authority.Certificate}
	for _, h := range d.handovers {
		predecessor, err := x509.ParseCertificate(h.Authority)
		if err == nil {
			anchors = append(anchors, predecessor)
		}
	}
	b, _ := ParseBundle(encoded) // Editor.Merge reports a damaged bundle
	replica, _, _ := NewState(d.authority.Cluster, anchors).Merge(b)
	return replica
}

// Pending returns the signed decisions that the cluster's replica lacks, sorted.
func (d *Editor) Pending(cluster *State) []Change {
	return d.changesMissingFrom(d.state.charter, cluster)
}

func (d *Editor) changesMissingFrom(own *Charter, cluster *State) (changes []Change) {
	theirs := cluster.charter
	for id, g := range own.Grants {
		if g.Stamp <= own.Revoked[g.Name] {
			continue
		}
		other, known := theirs.Grants[id]
		for _, kind := range g.changesMissingFrom(other, known) {
			changes = append(changes, Change{kind, g.Name, id})
		}
	}
	for name, stamp := range own.Revoked {
		if stamp > theirs.Revoked[name] {
			changes = append(changes, Change{Kind: ChangeRevocation, Name: name})
		}
	}
	for _, serial := range own.Serials {
		if !cluster.revokesSerial(serial) {
			changes = append(changes, Change{Kind: ChangeRevocation, Name: "serial:" + serial})
		}
	}
	both := mergeCharters(own, theirs)
	if both.Policy.Stamp != theirs.Policy.Stamp {
		changes = append(changes, Change{Kind: ChangePolicy})
	}
	if len(both.Trusted) > len(theirs.Trusted) {
		changes = append(changes, Change{Kind: ChangeTrust})
	}
	hasHandover := func(e *edition) bool { return len(e.Handovers) >= len(d.handovers) }
	if len(d.handovers) > 1 && !slices.ContainsFunc(cluster.editions, hasHandover) {
		changes = append(changes, Change{Kind: ChangeAuthority})
	}
	if len(changes) == 0 && both.GossipKey != theirs.GossipKey { // report a new key only if no other change explains it
		changes = append(changes, Change{Kind: ChangeGossipKey})
	}
	slices.SortFunc(changes, func(a, b Change) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Kind, b.Kind), a.Grant.compare(b.Grant))
	})
	return changes
}

// changesMissingFrom returns the changes to g that other, its copy in another replica, lacks. known is false if that
// replica has no copy.
func (g Grant) changesMissingFrom(other Grant, known bool) (kinds []ChangeKind) {
	switch {
	case !known && len(g.Invitation) > 0:
		return []ChangeKind{ChangeInvitation}
	case !known:
		return []ChangeKind{ChangeAdmission}
	}
	if g.Closed && !other.Closed || g.isWithdrawn() && !other.isWithdrawn() {
		kinds = append(kinds, ChangeWithdrawal)
	}
	switch {
	case g.Appointed > g.Dismissed && other.Appointed <= other.Dismissed:
		kinds = append(kinds, ChangeAppointment)
	case g.Appointed <= g.Dismissed && other.Appointed > other.Dismissed:
		kinds = append(kinds, ChangeDismissal)
	}
	return kinds
}

// DropConflicts discards each unpublished, unused invitation whose name already belongs to a node, so that it
// does not compete with that node for the name. It returns the affected names. The Editor must have merged the cluster's
// replica, and must have no unsigned decisions.
//
// members lists the nodes that have a valid certificate, since the charter does not list nodes admitted by a pattern.
// If there is a conflict, DropConflicts discards the editions that the cluster lacks, and signs their remaining
// decisions again.
func (d *Editor) DropConflicts(cluster *State, members []string) (names []string, err error) {
	draft := mergeCharters(d.draft)
	members = slices.Sorted(slices.Values(members))
	for _, c := range d.Pending(cluster) {
		isUnused := c.Kind == ChangeInvitation && !IsPattern(c.Name) && len(d.state.keysOf(c.Grant)) == 0
		_, isMember := slices.BinarySearch(members, c.Name)
		if isUnused && (isMember || d.hasHolder(cluster, c.Name)) {
			draft.dropInvitation(c.Grant, cluster)
			names = append(names, c.Name)
		}
	}
	if len(names) == 0 {
		return nil, nil
	}
	return slices.Compact(names), d.restartFrom(cluster, draft)
}

func (d *Editor) hasHolder(cluster *State, name string) bool {
	id, named := cluster.ownerOf(name)
	claims := max(len(cluster.keysOf(id)), len(d.state.keysOf(id)))
	return named && claims == 1 && cluster.charter.Grants[id].Stamp > d.state.charter.Revoked[name]
}

// dropInvitation removes a grant, and undoes the dismissal that the invitation implied for earlier grants of the same
// name.
func (c *Charter) dropInvitation(grant ID, cluster *State) {
	dropped := c.Grants[grant]
	delete(c.Grants, grant)
	id, named := cluster.ownerOf(dropped.Name)
	holder, known := c.Grants[id]
	if named && known && holder.Stamp > c.Revoked[holder.Name] && holder.Dismissed < dropped.Stamp {
		holder.Dismissed = cluster.charter.Grants[id].Dismissed
		c.Grants[id] = holder
	}
}

func (d *Editor) restartFrom(cluster *State, draft *Charter) error {
	own := d.state.MissingFrom(nil)
	own.Editions = nil
	d.state, d.draft = NewState(d.state.cluster, d.state.anchors), mergeCharters()
	// Ignore errors: they either result from discarding the editions, or were reported by the first Merge.
	_ = d.Merge(cluster.MissingFrom(nil).Encode())
	_ = d.Merge(own.Encode())
	if len(d.changesMissingFrom(draft, cluster)) == 0 {
		return nil
	}
	d.draft, d.newKey = draft, true
	_, err := d.Sign()
	if err == nil {
		_ = d.Merge(own.Encode()) // restores the register's entries for the unpublished grants
	}
	return err
}
