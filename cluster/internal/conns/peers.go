package conns

import "github.com/parley-mesh/parley/internal/net/underlay"

func (o *Open) Peers() map[string]bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	peers := make(map[string]bool)
	for conn, route := range o.routes {
		if route.Peer != "" && !underlay.IsClosed(conn) {
			peers[route.Peer] = true
		}
	}
	return peers
}
