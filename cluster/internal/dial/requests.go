package dial

import (
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// PurposeConnect is the purpose string for the seal of a connect request. Such a request asks a leaf to dial its caller
// or a home, or asks a relay to dial a member.

const PurposeConnect = "call"

const (
	// requestTime is the timeout for a requested connection. It matches package sp's dial timeout.
	requestTime = 10 * time.Second

	// MaxRequestAge is the maximum difference between a connect request's timestamp and the receiver's clock. A
	// laptop's clock may be far off, so leaves use their homes' clocks.
	MaxRequestAge = 5 * time.Minute
)

// RequestRate limits the connect requests from one node. A mailbox opens up to a dozen connections to a peer.
var RequestRate = pace.Rate{Every: 50 * time.Millisecond, Burst: 64}

func (d *Dialer) NewConnectRequest(to *roster.Record, port uint16, meet string) (request wire.ConnectRequest, err error) {
	request = wire.ConnectRequest{
		Leaf: to.Name, Port: wire.Port{Instance: to.Instance, Number: port, Confirm: true},
		From: d.Cluster.Self().Name, Meet: meet, Token: wire.NewToken(), Time: d.Cluster.Now(meet),
		Flags: wire.FlagDetails,
	}
	if id := d.Transport.Identity; id != nil {
		// The seal includes the certificate, because the receiver may not know an observer's.
		request.Seal, err = id.Seal(PurposeConnect, request.Signed())
	}
	return request, err
}

var errRequestSeen = errors.New("duplicate request, or too many requests")

func (d *Dialer) acceptRequest(request wire.ConnectRequest) error {
	if err := d.Cluster.VerifySeal(request.From, request.Seal, PurposeConnect, request.Signed()); err != nil {
		return err
	}
	if age := d.Cluster.AgeOf(request.Time); age > MaxRequestAge {
		return fmt.Errorf("the request's timestamp is off by %v; synchronize the members' clocks", age.Round(time.Second))
	}
	if d.requestsSeen.has(request) { // checked first, so that duplicates do not consume the caller's rate limit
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
