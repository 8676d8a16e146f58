package presence

import (
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/parttest"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"pgregory.net/rapid"
)

// A driver connects the model in model_test.go to a Tracker.
type driver struct {
	*fixture
	conns map[string]*fakeHome
}

// startDriver runs a Tracker without homes until the case finishes. Call it inside rapid.SyncTest.
func startDriver(t *rapid.T, asLeaf bool) *driver {
	return &driver{fixture: start(t, wirefmt.Metadata{Leaf: asLeaf}), conns: make(map[string]*fakeHome)}
}

func (d *driver) signRecord(peer string, isLeaf, isGoodbye bool) []byte {
	stamp := uint64(1)
	if isGoodbye {
		stamp++
	}
	return parttest.Signed(wirefmt.Metadata{Name: peer, Instance: 1, Epoch: 1, Leaf: isLeaf, Leaving: isGoodbye}, stamp).Raw
}

func (d *driver) connect(home string)    { d.conns[home] = d.listedHome(home) }
func (d *driver) disconnect(home string) { d.drop(d.conns[home]) }

// deliver passes an entry from a connected home to the Tracker, and reports whether the Tracker closed that connection.
func (d *driver) deliver(home string, entry wire.Entry) (closed bool) {
	d.send(d.conns[home], entry)
	return d.isClosed(home)
}

func (d *driver) isClosed(home string) bool { return d.conns[home].closed.Load() }

// settle waits until the Tracker is idle. It also unlists revoked peers, as package cluster does periodically.
func (d *driver) settle() {
	synctest.Wait()
	for _, r := range d.Roster.Listed() {
		err := d.node.CertificateError(r)
		if r.Status != roster.Failed || err == nil {
			continue
		}
		revoked := d.Roster.WithInvalidCertificate(r, err)
		revoked.Since, revoked.Forgotten = r.Since, time.Since(r.Since) >= modelRevokedListed
		d.node.Store(revoked)
	}
	synctest.Wait()
}

// record returns the record of a peer, even if it is Forgotten, or nil.
func (d *driver) record(peer string) *roster.Record { return d.Roster.Current(peer) }
