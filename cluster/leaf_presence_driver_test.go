package cluster

import (
	"log/slog"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

// A presenceDriver connects the model in leaf_presence_model_test.go to one node. The node's homes are fake
// connections, and its peers exist only as signed records and HomeLists.
type presenceDriver struct {
	cluster string
	dir     string // the identity directory of the node
	peers   map[string]*identity.Identity

	// start resets this block for each case.
	t     *rapid.T
	node  *Node
	conns map[string]*fakeHomeConn
}

type fakeHomeConn struct {
	*homeConn
	closed chan struct{}
}

// newPresenceDriver issues the certificates that all cases share.
func newPresenceDriver(t *testing.T, peers ...string) *presenceDriver {
	d := &presenceDriver{cluster: testCluster(t), dir: filepath.Join(t.TempDir(), "self"), peers: make(map[string]*identity.Identity)}
	synctest.Test(t, func(t *testing.T) { // the certificates must be valid in simulated time
		w := newPKI(t)
		_, err := w.authority.Issue(d.dir, "self", pki.Leaf{})
		must(t, err)
		for _, name := range peers {
			d.peers[name] = w.security(t, name, pki.Leaf{}).Identity
		}
	})
	return d
}

// start runs a new node without homes until the case finishes. Call it inside rapid.SyncTest.
func (d *presenceDriver) start(t *rapid.T, asLeaf bool) {
	d.t, d.conns = t, make(map[string]*fakeHomeConn)
	d.writeRevoked(nil)
	id, err := identity.Load(d.dir)
	d.must(err)
	keys, err := NewKeyring([]byte("0123456789abcdef"))
	d.must(err)
	cfg := Config{Name: "self", Cluster: d.cluster, Bind: "127.0.0.1:0", Profile: LAN, Logger: slog.New(slog.DiscardHandler)}
	cfg.Security = &Security{Identity: id, Keys: keys}
	if asLeaf {
		forcedLeaf(&cfg)
	}
	cfg.wired().Network = simnet.New(1).Start(loopback)
	n, err := Start(cfg)
	d.must(err)
	d.node = n
	t.Cleanup(func() {
		_ = n.Close()
		time.Sleep(time.Minute) // memberlist's goroutines exit after their last probe
	})
}

func (d *presenceDriver) must(err error) {
	if err != nil {
		d.t.Fatal(err)
	}
}

func (d *presenceDriver) heartbeatInterval() time.Duration {
	return d.node.settings.heartbeatInterval()
}

// key returns the key of the peer's only instance.
func (d *presenceDriver) key(peer string) string { return roster.Key(peer, 1) }

func (d *presenceDriver) signRecord(peer string, isLeaf, isGoodbye bool) []byte {
	md, err := (&wirefmt.Metadata{Name: peer, Instance: 1, Epoch: 1, Leaf: isLeaf, Leaving: isGoodbye}).Append(nil)
	d.must(err)
	r := wirefmt.Record{Addr: netip.MustParseAddrPort("192.0.2.1:7946"), Stamp: 1, Metadata: md}
	if isGoodbye {
		r.Stamp++
	}
	r.Seal, err = d.peers[peer].Seal(purposeRecord, r.Signed(nil))
	d.must(err)
	raw, err := r.Append(nil)
	d.must(err)
	return raw
}

func (d *presenceDriver) signHomeList(peer string, list wire.HomeList) []byte {
	var err error
	list.Seal, err = d.peers[peer].Seal(purposeHomeList, []byte(d.key(peer)), list.Signed())
	d.must(err)
	return list.Append(nil)
}

// connect adds a connection to a home whose initial list is complete and empty.
func (d *presenceDriver) connect(home string) {
	pipe, _ := net.Pipe()
	c := &fakeHomeConn{closed: make(chan struct{})}
	conn := control.New(pipe, sync.OnceFunc(func() { close(c.closed) }), d.heartbeatInterval(), 0)
	c.homeConn = &homeConn{name: home, conn: conn, now: time.Now, reportsAlive: make(map[string]bool), listed: true}
	d.conns[home] = c
	n := d.node
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.selfLocked().Leaf {
		n.homes.conns = append(n.homes.conns, c.homeConn)
	}
	n.presence.addConnLocked(c.homeConn)
}

func (d *presenceDriver) disconnect(home string) {
	n := d.node
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.selfLocked().Leaf {
		n.homes.dropConnLocked(d.conns[home].homeConn)
	} else {
		n.presence.dropConnLocked(d.conns[home].homeConn)
	}
}

// deliver passes an entry from a connected home to the node, and reports whether the node closed that connection.
func (d *presenceDriver) deliver(home string, entry wire.Entry) (closed bool) {
	c := d.conns[home]
	d.must(d.node.presence.handleFrame(c.homeConn, wire.FrameEntry, entry.Append(nil)))
	select {
	case <-c.closed:
		return true
	default:
		return false
	}
}

// setRevoked revokes the certificates of the given peers, and restores all others.
func (d *presenceDriver) setRevoked(peers []string) {
	d.writeRevoked(peers)
	d.must(d.node.ReloadIdentity())
}

func (d *presenceDriver) writeRevoked(peers []string) {
	lines := []byte("# an empty file is rejected\n")
	for _, peer := range peers {
		lines = append(lines, "node:"+peer+"\n"...)
	}
	d.must(os.WriteFile(filepath.Join(d.dir, pki.FileRevoked), lines, 0o600))
}

// settle waits until the node is idle. It also runs the periodic expiry, whose own schedule is random.
func (d *presenceDriver) settle() {
	synctest.Wait()
	d.node.expire()
	synctest.Wait()
}

// record returns the node's record of a peer, even if it is Forgotten, or nil.
func (d *presenceDriver) record(peer string) *roster.Record { return d.node.current(peer) }
