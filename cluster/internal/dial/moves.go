package dial

import (
	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// A new address of a leaf's router is in no record, and only members get its wire.HomeList. So the leaf tells those that
// it was introduced to: their punched connections are dead, and a meeting that has failed may work now. The notice
// is a connect request that names its receiver as the node to meet.

func isMoveNotice(request wire.ConnectRequest) bool { return request.Meet == request.Leaf }

// AnnounceMove precedes ForgetAll, once this leaf has a home again. The node's lock may be held.
func (d *Dialer) AnnounceMove() {
	d.mu.Lock()
	defer d.mu.Unlock()
	for key, p := range d.paths {
		if p.introduced {
			d.Transport.Go(func() { d.sendMoveNotice(key) })
		}
	}
}

// sendMoveNotice tries once. Without it the peer's connections end by their timeouts.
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
