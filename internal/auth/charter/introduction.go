package charter

// Introduce returns an introduction: an edition that contains only one node's grant. The grant must already be in a
// signed edition, which supersedes the introduction when the two are merged.
//
// A server that was rebuilt from a backup of the CA does not know the nodes that were invited later, and they do not
// know the server. Neither side may reveal its charter to an unknown peer. The server can safely show its
// introduction to any peer, because it reveals no more than the server's certificate. The peer then accepts the
// server and sends its charter.
func (d *Editor) Introduce(grant ID) (SignedCharter, error) {
	c := d.state.charter
	g := c.Grants[grant]
	return d.signCharter(&Charter{Stamp: max(g.Stamp, g.Appointed, g.Dismissed), Lifetime: c.Lifetime, Grants: map[ID]Grant{grant: g}})
}
