package dial

import (
	"errors"
	"fmt"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// A call asks another node to make a connection: a leaf to its caller or a home, and a relay to a member.

// PurposeCall is that of the seal of a call.
const PurposeCall = "call"

const (
	// callTime bounds the wait for such a connection, as package sp bounds a dial.
	callTime = 10 * time.Second

	// MaxCallAge is by how much the time in a call may differ from the receiver's. The clock of a laptop may
	// be far off, so leaves go by those of their homes.
	MaxCallAge = 5 * time.Minute
)

// CallRate limits the calls of one name. A mailbox makes up to a dozen connections to a peer.
var CallRate = pace.Rate{Every: 50 * time.Millisecond, Burst: 64}

// NewCall returns a sealed call for a port of to.
func (d *Dialer) NewCall(to *roster.Record, port uint16, meet string) (call wire.Call, err error) {
	call = wire.Call{
		Leaf: to.Name, Port: wire.Port{Instance: to.Instance, Number: port, Confirm: true},
		From: d.Cluster.Self().Name, Meet: meet, Token: wire.NewToken(), Time: d.Cluster.Now(meet),
		Wishes: wire.WishDetails,
	}
	if id := d.Transport.Identity; id != nil {
		call.Seal, err = id.Seal(PurposeCall, call.Signed()) // in full: the receiver may not know an observer
	}
	return call, err
}

var errCallSeen = errors.New("it is a copy, or too many calls have come")

// acceptCall returns nil if a call is authentic, fresh, no copy, and within its caller's rate.
func (d *Dialer) acceptCall(call wire.Call) error {
	if err := d.Cluster.VerifySeal(call.From, call.Seal, PurposeCall, call.Signed()); err != nil {
		return err
	}
	if age := d.Cluster.AgeOf(call.Time); age > MaxCallAge {
		return fmt.Errorf("its time is off by %v; set the clocks of the members", age.Round(time.Second))
	}
	if d.callsSeen.has(call) { // first, or copies would use up the caller's rate
		return errCallSeen
	}
	if !d.limiter.Allow("call "+call.From, CallRate) {
		return errors.New("that node calls too often")
	}
	if !d.callsSeen.add(call) {
		return errCallSeen
	}
	return nil
}

func (d *Dialer) rejectCall(call wire.Call, err error) {
	d.Counts.CallsRejected.Add(1)
	d.Log.Warn("rejected a request to connect to a node", "from", call.From, "to", call.Leaf, "err", err)
}
