package status

import "github.com/parley-mesh/parley/internal/monitor/replication"

func (r *Reporter) replication() *replication.Status {
	r.mu.Lock()
	read := r.readReplication
	r.mu.Unlock()
	if read == nil {
		return nil
	}
	return read()
}
