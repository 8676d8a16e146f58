package charter

// Introduce returns an introduction: an edition that contains only one node's grant. The grant must already be in a
// signed edition, which supersedes the introduction when the two are merged.
//
// Introductions let a server that was rebuilt from a backup of the CA rejoin its cluster. That server and the nodes
// invited after the backup do not know each other, and neither side may reveal its charter to an unknown peer. The
// server can safely show its introduction, which reveals nothing about other nodes. The peer then accepts the server
// and sends the charter.
func (d *Editor) Introduce(grant ID) (SignedCharter, error) {
	c := d.state.charter
	g := c.Grants[grant]
	return d.signCharter(&Charter{Stamp: max(g.Stamp, g.Appointed, g.Dismissed), Lifetime: c.Lifetime, Grants: map[ID]Grant{grant: g}})
}
