package cluster

// Forgotten implements underlay.Inspector.
func (d *dialer) Forgotten(name string) bool {
	n := d.node
	n.mu.RLock()
	defer n.mu.RUnlock()
	r := n.table.Current(name)
	return r != nil && r.Forgotten
}

// MapWriteError implements underlay.Inspector.
func (d *dialer) MapWriteError(m any) error { return m.(interface{ writeError() error }).writeError() }

func (m *Map[V]) writeError() error {
	if m.open.file == nil {
		return nil
	}
	return m.open.file.Err()
}
