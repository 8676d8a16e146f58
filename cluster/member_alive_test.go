package cluster

import (
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/memberlist"
	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// An impostor is the delegate of a plain memberlist node that announces arbitrary metadata.
type impostor struct{ meta []byte }

func (i *impostor) NodeMeta(int) []byte             { return i.meta }
func (*impostor) NotifyMsg([]byte)                  {}
func (*impostor) GetBroadcasts(int, int) [][]byte   { return nil }
func (*impostor) LocalState(bool) []byte            { return []byte("something else") }
func (*impostor) MergeRemoteState(_ []byte, _ bool) {}

func TestMemberWithInvalidMetadataIsRejected(t *testing.T) {
	meta := func(md wirefmt.Metadata) []byte {
		b, err := md.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	honest := wirefmt.Metadata{Name: "node9", Instance: 9, Epoch: 1}
	for _, c := range []struct {
		what, name string
		meta       []byte
		count      func(Rejected) uint64
	}{
		{"no metadata", "node9", nil, func(r Rejected) uint64 { return r.Metadata }},
		{"garbage", "node9", []byte("{\"name\":\"node9\"}"), func(r Rejected) uint64 { return r.Metadata }},
		{"too much", roster.Key("node9", 9), append(meta(honest), make([]byte, 300)...), func(r Rejected) uint64 { return r.Metadata }},
		{"name without instance", "node9", meta(honest), func(r Rejected) uint64 { return r.Name }},
		{"another's metadata", roster.Key("node8", 9), meta(honest), func(r Rejected) uint64 { return r.Name }},
		{"line break", "node9\n" + roster.Key("node9", 9), meta(honest), func(r Rejected) uint64 { return r.Name }},
	} {
		t.Run(c.what, func(t *testing.T) {
			t.Parallel()
			log := &recorder{}
			n := start(t, "node1", func(c *Config) { c.Logger = log.logger(slog.LevelInfo) })
			cfg := lanConfig()
			cfg.Name, cfg.BindAddr, cfg.BindPort, cfg.AdvertisePort = c.name, "127.0.0.1", 0, 0
			cfg.Label = n.settings.Cluster
			cfg.Delegate, cfg.LogOutput = &impostor{c.meta}, io.Discard
			ml, err := memberlist.Create(cfg)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { _ = ml.Shutdown() })
			if _, err := ml.Join([]string{n.Addr()}); err != nil {
				t.Fatal(err)
			}
			testwait.For(t, "it was refused", func() bool { return c.count(n.Stats().Rejected) > 0 })
			testwait.For(t, "its state was refused", func() bool { return n.Stats().Malformed > 0 })
			if len(n.Members()) != 1 || n.ml.NumMembers() != 1 {
				t.Errorf("got members %v, want only the node itself", n.Members())
			}
			testwait.For(t, "the warning", func() bool { return log.has("WARN", "rejected a member") })
			log.mu.Lock()
			defer log.mu.Unlock()
			for _, line := range log.lines {
				if strings.Count(line, "\n") != 1 {
					t.Errorf("a log entry spans several lines: %q", line)
				}
			}
		})
	}
}

func TestNotifyAliveValidatesAddressAndProtocol(t *testing.T) {
	n := start(t, "node1")
	d := callbacks(n)
	for _, c := range []struct {
		what   string
		change func(*memberlist.Node)
		count  func(Rejected) uint64 // nil if the message is valid
	}{
		{"fine", func(*memberlist.Node) {}, nil},
		{"IPv6", func(p *memberlist.Node) { p.Addr = net.ParseIP("fd00::1") }, nil},
		{"address of 16 bytes", func(p *memberlist.Node) { p.Addr = net.IPv4(10, 0, 0, 1).To16() }, nil},
		{"no address", func(p *memberlist.Node) { p.Addr = nil }, func(r Rejected) uint64 { return r.Address }},
		{"address of 5 bytes", func(p *memberlist.Node) { p.Addr = make([]byte, 5) }, func(r Rejected) uint64 { return r.Address }},
		{"wildcard", func(p *memberlist.Node) { p.Addr = net.IPv4zero }, func(r Rejected) uint64 { return r.Address }},
		{"IPv6 wildcard", func(p *memberlist.Node) { p.Addr = net.IPv6unspecified }, func(r Rejected) uint64 { return r.Address }},
		{"multicast", func(p *memberlist.Node) { p.Addr = net.IPv4(224, 0, 0, 1) }, func(r Rejected) uint64 { return r.Address }},
		{"broadcast", func(p *memberlist.Node) { p.Addr = net.IPv4bcast }, func(r Rejected) uint64 { return r.Address }},
		{"port 0", func(p *memberlist.Node) { p.Port = 0 }, func(r Rejected) uint64 { return r.Address }},
		{"newer protocol", func(p *memberlist.Node) { p.PMin, p.PMax, p.PCur = 3, 9, 9 }, func(r Rejected) uint64 { return r.Protocol }},
		{"delegate protocol", func(p *memberlist.Node) { p.DMin, p.DMax, p.DCur = 1, 1, 1 }, func(r Rejected) uint64 { return r.Protocol }},
	} {
		t.Run(c.what, func(t *testing.T) {
			peer := aliveOf(t, &wirefmt.Metadata{Name: "node2", Instance: 7, Epoch: 1})
			c.change(peer)
			before := n.Stats().Rejected
			err := d.NotifyAlive(peer)
			after := n.Stats().Rejected
			if c.count == nil {
				if err != nil || after != before {
					t.Errorf("got %v and counters %+v, want nil and no rejection", err, after)
				}
			} else if err == nil || c.count(after) != c.count(before)+1 {
				t.Errorf("got %v and counters %+v, want an error and one more rejection", err, after)
			}
		})
	}
}

// No alive message puts an invalid record into the table.
func FuzzNotifyAlive(f *testing.F) {
	md := wirefmt.Metadata{Name: "node2", Instance: 7, Epoch: 1, Tags: map[string]string{"a": "b"}, Services: map[string]string{"s": ":1"}}
	meta, err := md.Append(nil)
	if err != nil {
		f.Fatal(err)
	}
	fuzzing.Add(f, roster.Key("node2", 7), meta, []byte{10, 0, 0, 1}, uint16(7946), byte(2))
	md.Revision = 9
	if meta, err = md.Append(nil); err != nil {
		f.Fatal(err)
	}
	fuzzing.Add(f, roster.Key("node2", 7), meta, []byte{10, 0, 0, 1}, uint16(7946), byte(2))
	md.Observer, md.Leaving = true, true
	if meta, err = md.Append(nil); err != nil {
		f.Fatal(err)
	}
	fuzzing.Add(f, roster.Key("node2", 7), meta, []byte{10, 0, 0, 1}, uint16(7946), byte(2))
	own := aliveOf(f, &wirefmt.Metadata{Name: "node1", Instance: 7, Epoch: 1, Leaving: true})
	fuzzing.Add(f, own.Name, own.Meta, []byte(own.Addr), own.Port, byte(2))
	fuzzing.Add(f, "", []byte{}, []byte{}, uint16(0), byte(0))
	n := isolated(f)
	d := callbacks(n)
	f.Fuzz(func(t *testing.T, name string, meta, addr []byte, port uint16, version byte) {
		peer := &memberlist.Node{Name: name, Meta: meta, Addr: addr, Port: port, PMin: 1, PMax: 5, PCur: version, DMax: 1}
		// Forget earlier inputs.
		own := n.roster.Self()
		*n.table = *roster.Open(roster.Config{Key: n.key, MaxMembers: 4}).Table
		n.limiter = pace.Limiter{}
		n.roster.StoreLocked(own)
		fuzzing.Allocs(t, len(name)+len(meta)+len(addr), func() { _ = d.NotifyAlive(peer) })
		if d.NotifyAlive(peer) != nil || name == n.key {
			return
		}
		d.NotifyJoin(peer)
		r := n.table.Get(name)
		if r == nil {
			if md := d.admitted; !md.Leaving || !md.Observer && md.Name != n.name {
				t.Fatalf("%q was accepted but is not in the table", name)
			}
			return
		}
		if codec.ValidName(r.Name) != nil || !r.Addr.IsValid() || r.Addr.Port() == 0 || r.Instance == 0 {
			t.Fatalf("accepted the invalid record %+v", r)
		}
		d.NotifyLeave(peer)
	})
}

func TestMaxMembers(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "node1", func(c *Config) { c.MaxMembers = 3 })
		var others []*Node
		for i := range 2 {
			other := start(t, fmt.Sprintf("other%d", i))
			join(t, other, n)
			waitStatus(t, n, other.Name(), Alive)
			others = append(others, other)
		}
		var log recorder
		late := start(t, "late", func(c *Config) { c.Logger = log.logger(slog.LevelInfo) })
		if _, err := late.Join(testContext(t), n.Addr()); err != nil {
			t.Fatal(err) // the rejection arrives only after Join
		}
		testwait.For(t, "it is refused", func() bool { return n.Stats().Rejected.Members > 0 })
		testwait.For(t, "the rejected node logs the reason", func() bool { return log.has("a peer does not list this node", roster.ErrFull.Error()) })
		if _, known := n.Member("late"); known || len(n.Members()) != 3 {
			t.Errorf("got members %v, want 3 without late", n.Members())
		}
		if err := others[0].Leave(testContext(t)); err != nil {
			t.Fatal(err)
		}
		testwait.For(t, "the late node is admitted", func() bool {
			_, _ = late.Join(testContext(t), n.Addr())
			return status(n, "late") == Alive
		})
		if len(n.Members()) > 3 {
			t.Errorf("got members %v, want at most 3", n.Members())
		}
	})
}

func TestProtocolOfKnownMemberIsChecked(t *testing.T) {
	simulated(t, func(t *testing.T) {
		ns := startCluster(t, "a", "b")
		a, b := ns[0], ns[1]
		a.roster.RLock()
		known := a.table.Get(b.key)
		a.roster.RUnlock()
		claim := &memberlist.Node{
			Name: b.key, Addr: known.Addr.Addr().AsSlice(), Port: known.Addr.Port(), Meta: known.Raw,
			PMin: 1, PMax: 5, PCur: memberlistProtocol, DMax: 1,
		}
		if err := callbacks(a).NotifyAlive(claim); err != nil {
			t.Fatalf("a valid alive message was rejected: %v", err)
		}
		claim.PMin, claim.PCur = 3, 3
		if err := callbacks(a).NotifyAlive(claim); err == nil || a.Stats().Rejected.Protocol != 1 {
			t.Errorf("wrong protocol: got %v and counters %+v, want an error and Protocol 1", err, a.Stats().Rejected)
		}
	})
}

func TestRepeatedAliveMessageReplacesTheRecordInsteadOfChangingIt(t *testing.T) {
	simulated(t, func(t *testing.T) {
		ns := startCluster(t, "a", "b")
		a, b := ns[0], ns[1]
		known := new(*a.roster.Record(b.key))
		known.Gossiped = false
		a.roster.Lock()
		a.roster.StoreLocked(known)
		a.roster.Unlock()
		alive := &memberlist.Node{
			Name: b.key, Addr: known.Addr.Addr().AsSlice(), Port: known.Addr.Port(), Meta: known.Raw,
			PMin: 1, PMax: 5, PCur: memberlistProtocol, DMax: protocol.GossipVersion,
		}
		d := callbacks(a)
		if err := d.NotifyAlive(alive); err != nil {
			t.Fatal(err)
		}
		d.NotifyUpdate(alive)
		if known.Gossiped {
			t.Error("a record that readers may hold has changed")
		}
		if !a.roster.Record(b.key).Gossiped {
			t.Error("the stored record is not marked as gossiped")
		}
	})
}

func TestProtocolIsPinned(t *testing.T) {
	simulated(t, func(t *testing.T) {
		otherDefault := func(c *Config) { c.hooks.memberlist = func(m *memberlist.Config) { m.ProtocolVersion = 5 } }
		a, b := start(t, "a"), start(t, "b", otherDefault)
		join(t, b, a)
		converge(t, a, b)
	})
}

// A slowCreate is a network on which packets arrive while memberlist.Create waits for NodeMeta.
type slowCreate struct {
	underlay.Network
	memberlist.Delegate
	config  *memberlist.Config
	packets [][]byte
}

func (s *slowCreate) ListenPacket(at netip.AddrPort) (underlay.PacketConn, error) {
	s.Delegate, s.config.Delegate = s.config.Delegate, s
	conn, err := s.Network.ListenPacket(at)
	for _, p := range s.packets {
		_, _ = conn.WriteToUDPAddrPort(p, at)
	}
	return conn, err
}

func (s *slowCreate) NodeMeta(limit int) []byte {
	time.Sleep(time.Second)
	return s.Delegate.NodeMeta(limit)
}

// A node that restarts on its old port finds packets waiting. Answering one needs Node.ml, which is set only after
// memberlist.Create returns.
func TestPacketsDuringStart(t *testing.T) {
	simulated(t, func(t *testing.T) {
		s := &slowCreate{Network: process(t, "127.0.0.1:0")}
		for _, name := range []string{"b", "c"} {
			peer := aliveOf(t, &wirefmt.Metadata{Name: name, Instance: 1, Epoch: 1})
			s.packets = append(s.packets, aliveMessage(peer.Name, 1, string(peer.Meta)))
		}
		cfg := Config{Name: "a", MaxMembers: 2, Logger: testLog(t), hooks: hooks{memberlist: func(c *memberlist.Config) { s.config = c }}}
		cfg.wired().Network = s
		n, err := Start(cfg)
		must(t, err)
		defer n.Close()
		testwait.For(t, "one peer is rejected because the cluster is full", func() bool { return n.Stats().Rejected.Members == 1 })
	})
}

// memberlist stores a node with incarnation 0 without calling NotifyJoin. The rate limit for new instances must cover
// such nodes too.
func TestIgnoredInstancesAreLimited(t *testing.T) {
	simulated(t, func(t *testing.T) {
		n := start(t, "a")
		for i := range uint64(roster.InstanceRate.Burst + 10) {
			peer := aliveOf(t, &wirefmt.Metadata{Name: "b", Instance: i + 1})
			n.transport.Inject(aliveMessage(peer.Name, 0, string(peer.Meta)))
		}
		if synctest.Wait(); n.Stats().Rejected.Members != 10 {
			t.Errorf("got %+v, want Members 10", n.Stats().Rejected)
		}
	})
}
