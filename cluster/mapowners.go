package cluster

// mapOwners finds the live members that share a map by their instances, so that a change need not carry a name.
// The replica's lock guards it.
type mapOwners struct {
	node  *Node
	state string

	names   map[uint64]string
	version uint64 // of the view that names is from
}

// find is a lww.Roster.
func (o *mapOwners) find(instance uint64) (name string, listed bool) {
	o.node.mu.RLock()
	defer o.node.mu.RUnlock()
	if version := o.node.view.version(); o.names == nil || version != o.version {
		o.names, o.version = make(map[uint64]string, len(o.names)), version
		for r := range o.node.table.Listed() {
			if r.Alive() && !r.Observer && r.States != "" && r.States.MayHave(o.state) {
				o.names[r.Instance] = r.Name
			}
		}
	}
	name, listed = o.names[instance]
	return name, listed
}
