package authority

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/ca/issued"
	"github.com/parley-mesh/parley/internal/auth/charter"
)

// States of a Row, in addition to the member states and charter.Condition.
const (
	stateExpired = "expired" // a manually issued certificate has expired
	stateRevoked = string(charter.Revoked)
)

// Row is a node, an invitation or a revocation.
type Row struct {
	Name  string            `json:"name"` // a name, a pattern, or serial:SERIAL
	Tags  map[string]string `json:"tags,omitempty"`
	Until time.Time         `json:"until,omitzero"` // expiry of the certificate or invitation
	// State is alive, away, invited, ended, withdrawn, contested, expired or revoked. If the cluster was not reached,
	// admitted replaces alive and away.
	State   string `json:"state"`
	Issuer  bool   `json:"issuer,omitempty"`
	Pattern string `json:"pattern,omitempty"` // the pattern invitation with which the node joined
	Files   bool   `json:"files,omitempty"`   // the certificate is manually issued, and not renewed automatically
	Pending bool   `json:"pending,omitempty"` // the cluster lacks the CA's latest change to this entry

	// InvitationID selects the invitation in "parley ca withdraw invitation:ID". It is empty for a node.
	InvitationID string `json:"invitation_id,omitempty"`
}

func (r Row) holdsName() bool {
	return r.State == stateAlive || r.State == stateAway || r.State == string(charter.Admitted)
}

func (r Row) isUnused() bool {
	return r.State == string(charter.Invited) || r.State == string(charter.Expired)
}

func (r Row) Describe() string {
	text := r.State
	if r.Issuer {
		text += ", issuer"
	}
	if r.Pattern != "" {
		text += ", of " + r.Pattern
	}
	if charter.IsPattern(r.Name) && r.InvitationID != "" {
		text += ", " + invitationPrefix + r.InvitationID
	}
	switch {
	case r.Pending:
		text += "; NOT IN FORCE until published"
	case r.State == stateRevoked:
	case r.Files:
		text += "; renewed by hand"
	case r.State == stateAway:
		text += "; renews when it returns"
	case r.State == string(charter.Contested):
		text += "; two machines used its invitation, so invite it again"
	case r.State == string(charter.Expired):
		text += "; the invitation has expired"
	}
	return text
}

// listing builds the rows of List from several sources, the most reliable first.
type listing struct {
	*Editor
	rows    []Row
	index   map[string]int // position in rows, by name
	alive   map[string]bool
	revoked []string // entries in the old revocation lists that the charter lacks
}

// List returns a sorted row for everything in the charter, the member list and the CA's record.
func (ed *Editor) List() []Row {
	l := listing{Editor: ed, index: make(map[string]int), alive: make(map[string]bool)}
	var err error
	if l.revoked, err = ed.oldRevocations(); err != nil {
		ed.notice("warning: %v", err)
	}
	for _, m := range ed.members() {
		l.alive[m.Name] = m.Status == stateAlive
	}
	l.alive[ed.cluster.Self.Name] = true
	for _, e := range ed.draft.State().List(time.Now()) {
		l.addEntry(e)
	}
	for _, cert := range slices.Concat(ed.certificates(), ed.recorded()) {
		l.addCertificate(cert)
	}
	for _, entry := range l.revoked {
		name := strings.TrimPrefix(entry, "node:")
		if _, listed := l.index[name]; !listed {
			l.add(Row{Name: name, State: stateRevoked})
		}
	}
	l.markPending()
	slices.SortStableFunc(l.rows, func(a, b Row) int { return cmp.Compare(a.Name, b.Name) })
	return l.rows
}

func (l *listing) markPending() {
	changes := make(map[string][]charter.Change)
	for _, c := range l.pending {
		changes[c.Name] = append(changes[c.Name], c)
	}
	for i, row := range l.rows {
		for _, c := range changes[row.Name] {
			isOtherInvitation := row.InvitationID != "" && c.Grant != charter.ID{} && row.InvitationID != shortID(c.Grant)
			if !isOtherInvitation {
				l.rows[i].Pending = true
			}
		}
	}
}

func (ed *Editor) recorded() (all []issued.Certificate) {
	for _, name := range ed.record.Names() {
		if cert, _ := ed.record.Latest(name); ed.hasSigned(cert) {
			all = append(all, cert)
		}
	}
	return all
}

func (ed *Editor) hasSigned(cert issued.Certificate) bool {
	return cert.X509.CheckSignatureFrom(ed.signer.Certificate()) == nil
}

func (l *listing) add(row Row) {
	if serial, ok := strings.CutPrefix(row.Name, "serial:"); ok && l.record.Has(serial) {
		return // the certificate's name already has a row
	}
	l.index[row.Name] = len(l.rows)
	l.rows = append(l.rows, row)
}

func (l *listing) presence(name string) string {
	switch {
	case l.offline != nil:
		return string(charter.Admitted)
	case l.alive[name]:
		return stateAlive
	}
	return stateAway
}

func (l *listing) addEntry(e charter.Entry) {
	row := Row{Name: e.Name, Tags: tagMap(e.Tags), Until: e.Until, State: string(e.Condition), Issuer: e.Issuer}
	switch e.Condition {
	case charter.Admitted:
		row.State = l.presence(e.Name)
	case charter.Invited, charter.Expired, charter.Withdrawn:
		row.InvitationID = shortID(e.Grant)
	}
	l.add(row)
}

func (l *listing) addCertificate(cert issued.Certificate) {
	known := l.draft.State()
	row := Row{Name: cert.Name, Tags: cert.Tags, Until: cert.X509.NotAfter, State: l.presence(cert.Name)}
	grant, isNodeCert := known.GrantOf(cert.Serial)
	row.Files = !isNodeCert
	if charter.IsPattern(grant.Name) {
		row.Pattern = grant.Name
	}
	switch {
	case known.Revokes(cert.Name, cert.Serial), slices.Contains(l.revoked, "node:"+cert.Name), slices.Contains(l.revoked, "serial:"+cert.Serial):
		row.State, row.Until = stateRevoked, time.Time{}
		row.Pending = l.published != nil && known.Revokes(cert.Name, cert.Serial) && !l.published.Revokes(cert.Name, cert.Serial)
	case row.Files && time.Now().After(row.Until):
		row.State = stateExpired
	}
	switch i, listed := l.index[cert.Name]; {
	case !listed:
		l.add(row)
	case l.rows[i].State == stateRevoked && row.holdsName(): // a later pattern has readmitted the name
		l.rows[i] = row
	case l.rows[i].InvitationID != "" && row.Pattern != "" && row.holdsName(): // an unused invitation does not evict the node
		l.rows[i] = row
	case l.rows[i].holdsName() && l.rows[i].Until.IsZero(): // adopted, and not renewed yet
		l.rows[i].Until = row.Until
	}
}

func namesOf(rows []Row) (names []string) {
	for _, row := range rows {
		names = append(names, row.Name)
	}
	return names
}

func rowsNamed(rows []Row, name string) []Row {
	first, _ := slices.BinarySearchFunc(rows, name, func(row Row, name string) int { return cmp.Compare(row.Name, name) })
	end := first
	for end < len(rows) && rows[end].Name == name {
		end++
	}
	return rows[first:end]
}
