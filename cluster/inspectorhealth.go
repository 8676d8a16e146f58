package cluster

// Forgotten implements underlay.Inspector.
func (d *dialer) Forgotten(name string) bool { return d.node.isForgotten(name) }

// MapWriteError implements underlay.Inspector.
func (d *dialer) MapWriteError(m any) error { return m.(interface{ writeError() error }).writeError() }

func (m *Map[V]) writeError() error {
	if m.open.file == nil {
		return nil
	}
	return m.open.file.Err()
}
