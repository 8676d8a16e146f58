package dial

import (
	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// When a leaf's router gets a new address, no record changes, and only members receive the new wire.HomeList. The
// leaf therefore notifies the leaves that it was introduced to, because their punched connections are dead, and hole
// punching that failed may now work. The notice is a connect request whose Meet field is its own receiver.

func isMoveNotice(request wire.ConnectRequest) bool { return request.Meet == request.Leaf }

// AnnounceMove sends the move notices. It must be called before ForgetAll, once this leaf has a home again. The
// node's lock may be held.
func (d *Dialer) AnnounceMove() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for key, p := range d.paths {
		if p.introduced {
			d.Transport.Go(func() { d.sendMoveNotice(key) })
		}
	}
}

// sendMoveNotice makes a single attempt. If the notice is lost, the peer's connections time out instead.
func (d *Dialer) sendMoveNotice(key string) {
	r := d.Cluster.Record(key)
	if r == nil || !r.Leaf {
		return
	}
	if request, err := d.NewConnectRequest(r, Gossip, r.Name); err == nil {
		d.Cluster.SendToLeaf(r, wire.UserMsg(wire.MsgConnect, request.Append(nil)))
	}
}

func (d *Dialer) handleMoveNotice(request wire.ConnectRequest) {
	r := d.Cluster.Current(request.From)
	if r == nil || !r.Leaf {
		return
	}
	d.update(r, func(p *path) {
		p.punchState = punchUntried
		p.punchRetries = retries{}
		p.searches = retries{}
	})
	d.Cluster.CloseConns(func(route conns.Route) bool { return route.Peer == r.Name && route.Home == "" && route.LeavesSite() })
}
