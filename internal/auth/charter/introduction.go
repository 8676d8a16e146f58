package charter

// Introduce returns an edition that has only the grant of one node. The grant must be in a signed edition, which
// replaces the introduction wherever the two meet.
//
// A server that was rebuilt from a backup of the CA does not know the nodes that were invited later, and they do not
// know the server. Neither may reveal its charter to a stranger. The server can show its introduction to anybody,
// since that has no more than its certificate does. The other node then accepts the server, and sends its charter.
func (d *Editor) Introduce(grant ID) (SignedCharter, error) {
	c := d.state.charter
	g := c.Grants[grant]
	return d.signCharter(&Charter{Stamp: max(g.Stamp, g.Appointed, g.Dismissed), Lifetime: c.Lifetime, Grants: map[ID]Grant{grant: g}})
}
