package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/parley-mesh/parley/cluster/internal/conns"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/underlay"
)

// Between two nodes that cannot be dialed, a home copies the bytes. TLS runs from end to end, so it reads nothing.

// The connections that a home copies at once.
const (
	maxSplices       = 4096
	maxSplicesOfName = 256
)

// splices counts them. Node.mu guards it.
type splices struct {
	all    int
	byName map[string]*spliceShare // of the caller
}

// spliceShare is what the splices of one caller use together.
type spliceShare struct {
	count int
	bytes pace.Meter
}

// serveSplice answers a wire.PreambleSplice. It closes conn, with ctx at the latest.
func (n *Node) serveSplice(ctx context.Context, conn net.Conn, sealed []byte) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { _ = conn.Close() })
	plain, err := n.transport.Keys().Decrypt(sealed)
	call, malformed := wire.ParseCall(plain)
	if err != nil || malformed != nil || n.identity == nil {
		n.count(&n.stats.StreamsRefused)
		return
	}
	share, release, err := n.admitSplice(call)
	if err != nil {
		n.rejectCall(call, err)
		_, _ = conn.Write([]byte{wire.HomeBusy})
		return
	}
	defer release()
	leaf := n.record(roster.Key(call.Leaf, call.Port.Instance))
	if leaf == nil || !leaf.Leaf {
		_, _ = conn.Write([]byte{wire.NoWay})
		return
	}
	unguard := n.verifier.guard(&splice{cancel}, func() error { return n.checkSplice(call, leaf.Key) })
	defer unguard()
	n.conns.Add(conn, conns.Way{Peer: call.From})
	waiting, stop := context.WithTimeout(ctx, callTime)
	defer stop()
	back, err := n.awaitCallBack(waiting, leaf, call)
	if err != nil {
		_, _ = conn.Write([]byte{wire.NoWay})
		return
	}
	context.AfterFunc(ctx, func() { _ = back.Close() })
	underlay.Splice(conn, back, func(to io.Writer, from io.Reader) (int64, error) { // the leaf's answer is the first byte
		if rate := n.settings.LeafRate; rate > 0 {
			from = share.bytes.Reader(ctx, from, rate)
		}
		return io.Copy(to, from)
	})
}

// splice is a copied connection, as verifier.guard closes it.
type splice struct{ cancel context.CancelFunc }

func (s *splice) Close() { s.cancel() }

// checkSplice returns why this home may no longer copy between the caller and the leaf key, or nil.
func (n *Node) checkSplice(call wire.Call, key string) error {
	if _, err := n.identity.Sealer(call.Seal); err != nil {
		return err
	}
	if leaf := n.record(key); leaf != nil {
		if err := n.verifier.certificateError(leaf); err != nil && !isUnknownCertificate(err) {
			return err
		}
	}
	return n.checkOwnRole()
}

// admitSplice checks a call, and takes a place for its connection.
func (n *Node) admitSplice(call wire.Call) (_ *spliceShare, release func(), _ error) {
	if call.Meet != n.name || !n.record(n.key).Home {
		return nil, nil, errors.New("this node is not the home that it names")
	}
	if err := n.checkOwnRole(); err != nil {
		return nil, nil, err
	}
	if err := n.acceptCall(call); err != nil {
		return nil, nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	s := &n.splices
	share := cmp.Or(s.byName[call.From], new(spliceShare))
	if s.all >= maxSplices || share.count >= maxSplicesOfName {
		return nil, nil, fmt.Errorf("this home copies %d connections, %d of them for that node", s.all, share.count)
	}
	s.byName[call.From] = share
	s.all++
	share.count++
	return share, func() {
		n.mu.Lock()
		defer n.mu.Unlock()
		s.all--
		if share.count--; share.count == 0 {
			delete(s.byName, call.From)
		}
	}, nil
}
