// Package parttest runs a part of a node without the node, for that part's tests. Use it inside a testing/synctest bubble.
package parttest

import (
	"context"
	"log/slog"
	"net/netip"
	"runtime"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/control"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/limit/ratelog"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/simnet"
)

// Node is an Env with the intervals of the LAN profile. It also stands in for the roster's Trust and for the verifiers of
// other parts: it accepts every signature, except those of the names given to Reject.
type Node struct {
	part.Env
	Stop func() // cancels Env.Ctx

	rejected sync.Map // errors by name
	changed  await.Notifier
}

// Start returns a Node whose own record is self. The test's cleanup stops it, and waits for its goroutines.
func Start(t interface{ Cleanup(func()) }, self *roster.Record) *Node {
	ctx, cancel := context.WithCancel(context.Background())
	tasks := new(await.TaskGroup)
	n := &Node{Stop: func() {
		cancel()
		tasks.Close()
	}}
	t.Cleanup(func() {
		n.Stop()
		tasks.Wait()
	})
	log := slog.New(slog.DiscardHandler)
	quiet := ratelog.NewLimited(log, 1, time.Second)
	rs := roster.Open(roster.Config{Key: self.Key, Observer: self.Observer, MaxMembers: 100, Trust: n, Log: quiet})
	n.Env = part.Env{
		Name: self.Name, Key: self.Key, Instance: self.Instance, Observer: self.Observer, Roster: rs, Table: rs.Table,
		Ctx: ctx, Go: tasks.Start, Deliver: func([]byte) {}, Limiter: new(pace.Limiter),
		Log: log, Quiet: quiet, MemberLog: quiet, RejoinLog: quiet,
		Clock: &part.Clock{
			AlignedTicker: await.NewAlignedTicker(), Roster: rs,
			Gossip: 200 * time.Millisecond, Probe: time.Second, Heartbeat: 2 * time.Second, Exchange: 5 * time.Second,
			Suspicion: 4 * time.Second, Stream: 10 * time.Second, Query: time.Second, JoinGrace: time.Second,
		},
	}
	n.Store(self)
	return n
}

func (n *Node) Store(records ...*roster.Record) {
	n.Roster.Lock()
	defer n.Roster.Unlock()
	for _, r := range records {
		n.Roster.StoreLocked(r)
	}
}

// ObserveFirstUnlock runs step, and calls observe as soon as step first releases the roster's write lock. An RWMutex
// admits the waiting readers before the next writer, so observe sees any state that step exposes halfway.
func (n *Node) ObserveFirstUnlock(step, observe func()) {
	var tasks sync.WaitGroup
	defer tasks.Wait()
	n.Roster.RLock()
	defer n.Roster.RUnlock()
	tasks.Go(step)
	for spins := 0; n.Roster.TryRLock(); spins++ { // fails once step waits for the write lock
		n.Roster.RUnlock()
		if spins == 1e7 {
			panic("the step does not take the write lock")
		}
		runtime.Gosched()
	}
	started := make(chan struct{})
	tasks.Go(func() {
		close(started)
		n.Roster.RLock()
		defer n.Roster.RUnlock()
		observe()
	})
	<-started
	runtime.Gosched()
}

// Reject makes the certificate of name invalid, or valid again if err is nil.
func (n *Node) Reject(name string, err error) {
	n.rejected.Store(name, err)
	n.changed.Notify()
}

func (n *Node) CertificateError(r *roster.Record) error {
	value, _ := n.rejected.Load(r.Name)
	err, _ := value.(error)
	return err
}

func (n *Node) MayBeHome(r *roster.Record) bool     { return n.CertificateError(r) == nil }
func (n *Node) TrustChanged() <-chan struct{}       { return n.changed.Next() }
func (n *Node) CertificateOf(*roster.Record) []byte { return nil }

func (n *Node) ParseSigned(raw, _ []byte) (*roster.Record, error) {
	signed, err := wirefmt.ParseRecord(raw)
	if err != nil {
		return nil, err
	}
	md, err := wirefmt.ParseMetadata(signed.Metadata)
	if err != nil {
		return nil, err
	}
	r := roster.New(signed.Addr, raw, md, nil)
	if err := n.CertificateError(r); err != nil {
		return nil, err
	}
	return r, nil
}

func (n *Node) ParseHomeList(leaf *roster.Record, raw []byte) (wire.HomeList, error) {
	if err := n.CertificateError(leaf); err != nil {
		return wire.HomeList{}, err
	}
	return wire.ParseHomeList(raw)
}

// Signed returns a record with a dummy seal, at the address 10.0.0.N:7946, where N is the low byte of md.Instance.
func Signed(md wirefmt.Metadata, stamp uint64) *roster.Record {
	addr := netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, 0, byte(md.Instance)}), 7946)
	encoded, err := md.Append(nil)
	if err != nil {
		panic(err)
	}
	raw, err := (&wirefmt.Record{Addr: addr, Stamp: stamp, Metadata: encoded, Seal: []byte("seal")}).Append(nil)
	if err != nil {
		panic(err)
	}
	return roster.New(addr, raw, md, nil)
}

// Connect returns both ends of a simulated control connection, which the test's cleanup closes.
func Connect(t *testing.T, from, to netip.Addr) (dialed, accepted *control.Conn) {
	t.Helper()
	network := simnet.New(1)
	listener, err := network.Start(to).Listen(netip.AddrPortFrom(to, 7946).String())
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	out, err := network.Start(from).DialContext(context.Background(), listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	in, err := listener.Accept()
	if err != nil {
		t.Fatal(err)
	}
	dialed = control.New(out, func() { _ = out.Close() }, 2*time.Second, 0)
	accepted = control.New(in, func() { _ = in.Close() }, 2*time.Second, 0)
	t.Cleanup(dialed.Close)
	t.Cleanup(accepted.Close)
	return dialed, accepted
}
