package dial

import (
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// A connect request asks another node to make a connection: a leaf to its caller or a home, and a relay to a member.

// PurposeConnect is that of the seal of a connect request.
const PurposeConnect = "call"

const (
	// requestTime bounds the wait for such a connection, as package sp bounds a dial.
	requestTime = 10 * time.Second

	// MaxRequestAge is by how much the time in a connect request may differ from the receiver's. The clock of a laptop may
	// be far off, so leaves go by those of their homes.
	MaxRequestAge = 5 * time.Minute
)

// RequestRate limits the connect requests of one name. A mailbox makes up to a dozen connections to a peer.
var RequestRate = pace.Rate{Every: 50 * time.Millisecond, Burst: 64}

// NewConnectRequest returns a sealed connect request for a port of to.
func (d *Dialer) NewConnectRequest(to *roster.Record, port uint16, meet string) (request wire.ConnectRequest, err error) {
	request = wire.ConnectRequest{
		Leaf: to.Name, Port: wire.Port{Instance: to.Instance, Number: port, Confirm: true},
		From: d.Cluster.Self().Name, Meet: meet, Token: wire.NewToken(), Time: d.Cluster.Now(meet),
		Flags: wire.FlagDetails,
	}
	if id := d.Transport.Identity; id != nil {
		request.Seal, err = id.Seal(PurposeConnect, request.Signed()) // in full: the receiver may not know an observer
	}
	return request, err
}

var errRequestSeen = errors.New("duplicate request, or too many requests")

// acceptRequest returns nil if a connect request is authentic, fresh, no copy, and within its caller's rate.
func (d *Dialer) acceptRequest(request wire.ConnectRequest) error {
	if err := d.Cluster.VerifySeal(request.From, request.Seal, PurposeConnect, request.Signed()); err != nil {
		return err
	}
	if age := d.Cluster.AgeOf(request.Time); age > MaxRequestAge {
		return fmt.Errorf("the request's timestamp is off by %v; synchronize the members' clocks", age.Round(time.Second))
	}
	if d.requestsSeen.has(request) { // first, or copies would use up the caller's rate
		return errRequestSeen
	}
	if !d.limiter.Allow("call "+request.From, RequestRate) {
		return errors.New("too many requests from that node")
	}
	if !d.requestsSeen.add(request) {
		return errRequestSeen
	}
	return nil
}

func (d *Dialer) rejectRequest(request wire.ConnectRequest, err error) {
	d.Counts.CallsRejected.Add(1)
	d.Log.Warn("rejected a request to connect to a node", "from", request.From, "to", request.Leaf, "err", err)
}
