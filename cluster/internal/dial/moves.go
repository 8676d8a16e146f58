package dial

import (
	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// isMoveNotice reports whether request is a move notice, which a leaf sends when its router gets a new address. The
// notice goes to the leaves that the sender was introduced to: their punched connections are dead, and hole punching
// that failed may now work. They would not find out otherwise, because no record changes and only members receive the
// new wire.HomeList.

func isMoveNotice(request wire.ConnectRequest) bool { return request.Meet == request.Leaf }

// AnnounceMove notifies the leaves that this leaf was introduced to of its new address. Call it once this leaf has a
// home again, and before ForgetAll. The node's lock may be held.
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
