//go:build integration

package attack

import (
	"crypto/cipher"
	"crypto/tls"
	"fmt"
	"io"
	"net"
	"net/netip"
	"reflect"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// A keyHolder is an attacker with the gossip key but no certificate.
type keyHolder struct {
	*securedCluster
	aead cipher.AEAD
}

func (k *keyHolder) sender(to *node, messages ...[]byte) func(testing.TB) {
	var packets [][]byte
	for _, m := range messages {
		packets = append(packets, sealed(k.aead, labeled(k.name, m)))
	}
	return func(t testing.TB) { sendPackets(t, to.addr(), packets...) }
}

// goodbye is an unsigned leave message. A node always rejects and counts it, which shows that earlier packets have
// been processed.
var goodbye = parleyFrame(frameGoodbye, []byte{0, 0, 0, 0, 0, 0, 0, 1}, []byte("honest"))

// A node rejects forged gossip from an attacker that has the gossip key but no certificate.
func TestGossipKeyAloneCannotForge(t *testing.T) {
	t.Parallel()
	w := newCluster(t)
	victim, _ := w.pair()
	honest := w.fetchRecords(victim, w.identity("spy", pki.Leaf{}))["honest"]
	k := &keyHolder{w, sealer(t, w.key)}
	say := func(messages ...[]byte) func(testing.TB) { return k.sender(victim, messages...) }
	plain := func(md wirefmt.Metadata) []byte {
		b, err := md.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	moved := honest.meta
	port := fmt.Sprint(":", w.elsewhere.Port())
	moved.Services = map[string]string{"unicast-rep": port, "unicast-pull": port}
	squeezed := []byte{kindCompress, 0x82}
	var (
		unsigned = func(s *nodeStats) *uint64 { return &s.Gossip.Rejected.Unsigned }
		refused  = func(s *nodeStats) *uint64 { return &s.Gossip.PacketsRefused }
	)
	for _, a := range []attack{
		{"a node is elsewhere, by its own record", say(alive(honest.key(), w.elsewhere, honest.raw, versions)),
			func(s *nodeStats) *uint64 { return &s.Gossip.Rejected.Address }, nil},
		{"a node offers its services elsewhere", say(alive(honest.key(), honest.addr, plain(moved), versions)), unsigned, nil},
		{"a node that is not there", say(alive("ghost~0000000000000001", w.elsewhere, plain(wirefmt.Metadata{Name: "ghost", Instance: 1, Epoch: 1}), versions)), unsigned, nil},
		{"metadata of 50 KiB", say(alive("ghost~0000000000000001", w.elsewhere, make([]byte, 50<<10), versions)), refused, nil},
		{"metadata of 5 KiB", say(alive("ghost~0000000000000001", w.elsewhere, make([]byte, 5<<10), versions)),
			func(s *nodeStats) *uint64 { return &s.Gossip.Rejected.Metadata }, nil},
		{"versions that nobody speaks", say(alive(honest.key(), honest.addr, honest.raw, []byte{9, 9, 9, 9, 9, 9})),
			func(s *nodeStats) *uint64 { return &s.Gossip.Rejected.Protocol }, nil},
		{"a goodbye in a node's name", say(goodbye), unsigned, nil},
		{"a compressed packet", say(squeezed), refused, nil},
		{"a compressed part", say(compound(message(kindPing), squeezed)), refused, nil},
		{"nothing at all", func(t testing.TB) { sendPackets(t, victim.addr(), sealed(k.aead, nil)) }, refused, nil},
		{"padding of memberlist's first encryption", say(make([]byte, 45), append([]byte{kindEncrypt}, make([]byte, 45)...), goodbye), unsigned, nil},
		{"another cluster's label, and two of them", func(t testing.TB) {
			believed := alive(honest.key(), w.elsewhere, honest.raw, versions)
			sendPackets(t, victim.addr(), sealed(k.aead, labeled("other", believed)), sealed(k.aead, labeled(w.name, labeled(w.name, believed))))
			say(goodbye)(t)
		}, unsigned, nil},
		{"a stream with the key only", func(t testing.TB) {
			c, err := net.DialTimeout("tcp", victim.addr(), soon)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			cfg := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"parley/" + cluster.KeyID(w.key)}}
			if err := tls.Client(c, cfg).Handshake(); err == nil {
				t.Error("the handshake succeeded without a certificate")
			}
			_, _ = io.Copy(io.Discard, c)
		}, func(s *nodeStats) *uint64 { return &s.Gossip.Strangers.ForeignStreams }, nil},
	} {
		victim.withstand(t, a)
	}
}

// An attacker with the gossip key reports a node as dead or left, with an incarnation that memberlist cannot refute.
// The victim checks the node directly and keeps it as a member.
func TestForgedDeath(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		name string
		does func(w *securedCluster, honest record) [][]byte
	}{
		{"suspected", func(w *securedCluster, honest record) [][]byte {
			return [][]byte{gone(kindSuspect, honest.key(), "ghost~0000000000000001")}
		}},
		{"dead", func(w *securedCluster, honest record) [][]byte {
			return [][]byte{gone(kindDead, honest.key(), "ghost~0000000000000001")}
		}},
		{"left, then alive elsewhere", func(w *securedCluster, honest record) [][]byte {
			return [][]byte{gone(kindDead, honest.key(), honest.key()), alive(honest.key(), w.elsewhere, honest.raw, versions)}
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			t.Parallel()
			w := newCluster(t)
			victim, honest := w.pair()
			known := w.fetchRecords(victim, w.identity("spy", pki.Leaf{}))["honest"]
			k := &keyHolder{w, sealer(t, w.key)}
			before := victim.look().Members
			victim.withstand(t, attack{"at first", k.sender(victim, tt.does(w, known)...), func(s *nodeStats) *uint64 { return &s.Gossip.Asked },
				func(s *nodeStats) { // a state exchange follows a successful check
					g := &s.Gossip
					g.Rejected.Address, g.Repairs, g.RejoinAttempts, g.RejoinSuccesses, g.Strangers.Pending = 0, 0, 0, 0, 0
				}})
			r := victim.wait("a second liveness check", func(r nodeReport) bool { return r.Stats.Gossip.Asked > 1 })
			if !reflect.DeepEqual(r.Members, before) {
				t.Errorf("members changed from %+v to\n%+v", before, r.Members)
			}
			if s := victim.do(cmdSend, "honest", soon); s.Error != "" {
				t.Error(s.Error)
			}
			if got := honest.look().Heard; len(got) != 1 {
				t.Errorf("honest received %q, want one message", got)
			}
		})
	}
}

// An attacker with the gossip key sends pings with a bystander's address. The bystander must get no replies, which
// would be several times larger.
func TestReflection(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	w := newCluster(t)
	victim, _ := w.pair()
	k := &keyHolder{w, sealer(t, w.key)}
	bystander, at := listenBystander(t)
	ip, port := at.Addr().AsSlice(), int(at.Port())
	refused := func(s *nodeStats) *uint64 { return &s.Gossip.PacketsRefused }
	for _, a := range []attack{
		{"ping", k.sender(victim, message(kindPing, field{"SeqNo", 1}, field{"SourceAddr", ip}, field{"SourcePort", port})), refused, nil},
		{"ping in a member's name", k.sender(victim, message(kindPing, field{"SeqNo", 1}, field{"SourceAddr", ip}, field{"SourcePort", port},
			field{"SourceNode", w.fetchRecords(victim, w.identity("spy", pki.Leaf{}))["honest"].key()})), refused, nil},
		{"ping on behalf of another", k.sender(victim, message(kindIndirectPing, field{"SeqNo", 1}, field{"Target", ip}, field{"Port", port})), refused, nil},
	} {
		victim.withstand(t, a)
	}
	_ = bystander.SetReadDeadline(time.Now().Add(100 * time.Millisecond)) // all packets have already been rejected
	if n, from, err := bystander.ReadFrom(make([]byte, 2000)); err == nil {
		t.Errorf("the bystander got %d bytes from %v, want none", n, from)
	}
}

// listenBystander opens a UDP socket that is not part of the cluster.
func listenBystander(t testing.TB) (*net.UDPConn, netip.AddrPort) {
	t.Helper()
	addr := netip.MustParseAddrPort(freeport.Addr(t)) // no earlier node used this port, so no stray gossip arrives
	c, err := net.ListenUDP("udp", net.UDPAddrFromAddrPort(addr))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return c, addr
}
