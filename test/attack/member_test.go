//go:build integration

package attack

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"path/filepath"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/auth/pki"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/protocol/wirefmt"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

// A member is an attacker with the gossip key and a valid certificate for the node name mallory.
type member struct {
	keyHolder
	id *identity.Identity
}

func newMember(w *securedCluster) *member {
	w.t.Helper()
	return &member{keyHolder{w, sealer(w.t, w.key)}, w.identity("mallory", pki.Leaf{})}
}

// record returns a node record with the given metadata and mallory's valid signature.
func (m *member) record(addr netip.AddrPort, stamp uint64, meta any) []byte {
	m.t.Helper()
	r := wirefmt.Record{Addr: addr, Stamp: stamp}
	var err error
	switch meta := meta.(type) {
	case []byte:
		r.Metadata = meta
	case wirefmt.Metadata:
		r.Metadata, err = meta.Append(nil)
	}
	if err == nil {
		r.Seal, err = m.id.Seal("node record", r.Signed(nil))
	}
	if err != nil {
		m.t.Fatal(err)
	}
	return append(r.Signed(nil), r.Seal...)
}

func (m *member) announce(to *node, name string, meta any) func(testing.TB) {
	m.t.Helper()
	return m.sender(to, alive(name+"~0000000000000001", m.elsewhere, m.record(m.elsewhere, 1, meta), versions))
}

// stream returns an attack that writes to a gossip stream and waits until the node closes it.
func (m *member) stream(to *node, said ...[]byte) func(testing.TB) {
	return func(t testing.TB) {
		c := dialGossip(t, to, m.id.TLS())
		defer c.Close()
		if _, err := c.Write(labeled(m.name, bytes.Join(said, nil))); err == nil {
			_, _ = io.Copy(io.Discard, c)
		}
	}
}

// A node rejects impersonation and malformed gossip even from a member with a valid certificate.
func TestForgedGossipFromMemberIsRejected(t *testing.T) {
	t.Parallel()
	w := newCluster(t)
	victim, _ := w.pair()
	m := newMember(w)
	honest := w.fetchRecords(victim, m.id)["honest"]
	mallory, err := (&wirefmt.Metadata{Name: "mallory", Instance: 1, Epoch: 1}).Append(nil)
	if err != nil {
		t.Fatal(err)
	}
	var (
		metadata = func(s *nodeStats) *uint64 { return &s.Gossip.Rejected.Metadata }
		proof    = func(s *nodeStats) *uint64 { return &s.Gossip.Rejected.Proof }
		streams  = func(s *nodeStats) *uint64 { return &s.Gossip.StreamsRefused }
	)
	for _, a := range []attack{
		{"another's name", m.announce(victim, "honest", honest.meta), proof, nil},
		{"a name of two lines", m.announce(victim, "mal\nory", bytes.Replace(mallory, []byte("mallory"), []byte("mal\nory"), 1)), metadata, nil},
		{"metadata of 2 KiB", m.announce(victim, "mallory", append(mallory, make([]byte, 2<<10)...)), metadata, nil},
		{"versions that nobody speaks, in a state", func(t testing.TB) {
			m.stream(victim, message(kindPushPull, field{"Nodes", 1}, field{"UserStateLen", 0}), message(0, field{"Name", honest.key()},
				field{"Addr", m.elsewhere.Addr().AsSlice()}, field{"Port", int(m.elsewhere.Port())}, field{"Meta", honest.raw}, field{"Incarnation", lastIncarnation}, field{"State", 0},
				field{"Vsn", []byte{9, 9, 9, 9, 9, 9}})[1:])(t)
			m.sender(victim, goodbye)(t)
		}, func(s *nodeStats) *uint64 { return &s.Gossip.Rejected.Unsigned }, nil},
		{"a state of two thousand million nodes", m.stream(victim, message(kindPushPull, field{"Nodes", 0x7fffffff}, field{"UserStateLen", 0})), streams, nil},
		{"a message of 2^62 bytes", m.stream(victim, []byte{kindUser, 0x81, 0xaa}, []byte("UserMsgLen"), []byte{0xcf, 0x40, 0, 0, 0, 0, 0, 0, 0}), streams, nil},
		{"a compressed stream", m.stream(victim, []byte{kindCompress, 0x82}), streams, nil},
		{"one node with metadata of a gigabyte", m.stream(victim, message(kindPushPull, field{"Nodes", 1}, field{"UserStateLen", 0}),
			[]byte{0x81, 0xa4}, []byte("Meta"), []byte{0xdb, 0x40, 0, 0, 0}, make([]byte, 1<<20)), streams, nil},
	} {
		victim.withstand(t, a)
	}
}

// question returns a query signed by mallory.
func (m *member) question(kind byte, number uint64, text []byte) []byte {
	m.t.Helper()
	signed := binary.BigEndian.AppendUint64([]byte{kind}, number)
	seal, err := m.id.Seal("question", signed, text)
	if err != nil {
		m.t.Fatal(err)
	}
	return slices.Concat(signed[1:], binary.BigEndian.AppendUint16(nil, uint16(len(seal))), seal, text)
}

// A member announces many instances at a bystander's address. Together they cause no more packets than one instance.
// Liveness checks use TCP; cluster.TestChecksOfOneNameAreLimited counts those.
func TestMemberCannotFloodBystander(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	const (
		answers = 25 * 1 << 10 // bytes per second: one reply every 40 ms
		burst   = 8 << 10      // eight replies
	)
	w := newCluster(t)
	w.profile = cluster.Local // the silence below is longer than this profile's intervals
	victim, _ := w.pair()
	for i := range 20 { // more services than fit in the metadata
		if s := victim.do(cmdAdvertise, fmt.Sprint("service-", i), ":1"); s.Error != "" {
			t.Fatal(s.Error)
		}
	}
	m := newMember(w)
	instance := w.fetchRecords(victim, m.id)["victim"].meta.Instance
	latest := wirefmt.Metadata{Name: "mallory", Instance: 1, Epoch: 2}
	for _, tt := range []struct {
		name string
		most int // bytes per second; 0 if no packet is expected
		says func(start uint64, record []byte, at netip.AddrPort) []byte
	}{
		{"records", 0, func(_ uint64, record []byte, _ netip.AddrPort) []byte { return parleyFrame(frameRecord, record) }},
		{"service queries", 0, func(start uint64, record []byte, _ netip.AddrPort) []byte {
			q := wirefmt.ServiceQuery{Token: start, Owner: instance, From: "mallory", FromInstance: start}
			text, err := q.Append(nil)
			if err != nil {
				t.Fatal(err)
			}
			return parleyFrame(frameGuestQuery, binary.BigEndian.AppendUint16(nil, uint16(len(record))), record, m.question(frameQuery, 1, text))
		}},
		{"earlier starts", answers, func(start uint64, record []byte, at netip.AddrPort) []byte {
			return alive(fmt.Sprintf("mallory~%016x", start), at, record, versions)
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.name == "earlier starts" {
				m.sender(victim, alive("mallory~0000000000000001", m.elsewhere, m.record(m.elsewhere, 1, latest), versions))(t)
				victim.wait("the latest start is listed", func(r nodeReport) bool { return len(r.Members) == 3 })
			}
			bystander, at := listenBystander(t)
			began, got := time.Now(), make(chan int, 1)
			go func() {
				sum, b := 0, make([]byte, 2000)
				for {
					silence := time.Second // longer than the interval between two queries
					if sum == 0 && tt.most > 0 {
						silence = soon
					}
					_ = bystander.SetReadDeadline(time.Now().Add(silence))
					n, _, err := bystander.ReadFrom(b)
					if err != nil {
						got <- sum
						return
					}
					sum += n
				}
			}()
			for i := range testwait.Size[uint64](100, 1000) {
				record := m.record(at, i+1, wirefmt.Metadata{Name: "mallory", Instance: i + 2, Epoch: 1})
				m.sender(victim, tt.says(i+2, record, at))(t)
			}
			sum, took := <-got, time.Since(began)
			t.Logf("the bystander got %d bytes in %v", sum, took)
			if sum > burst+int(float64(tt.most)*took.Seconds()) || sum == 0 && tt.most > 0 {
				t.Errorf("the bystander got %d bytes in %v, want %d bytes/s at most after the burst, and some if that is not 0", sum, took, tt.most)
			}
		})
	}
}

func TestServiceAtThirdPartyAddressIsRejected(t *testing.T) {
	t.Parallel()
	w := newCluster(t)
	victim, _ := w.pair()
	needAddresses(t)
	third, err := net.Listen("tcp", address(1)+":0")
	if err != nil {
		t.Fatal(err)
	}
	defer third.Close()
	mallory := w.start("mallory", nodeSpec{})
	victim.withstand(t, attack{"advertise", func(t testing.TB) {
		if s := mallory.do(cmdAdvertise, "mail", "tls+tcp://"+third.Addr().String()); s.Error != "" {
			t.Error(s.Error)
		}
	}, func(s *nodeStats) *uint64 { return &s.Gossip.Services.Elsewhere }, nil})
}

// A member sends messages with another member's name as the sender.
func TestForgedSenderIsRejected(t *testing.T) {
	t.Parallel()
	w := newCluster(t)
	victim, _ := w.pair()
	m := newMember(w)
	envelope := func(kind codec.Kind, to string) []byte {
		env := wirefmt.Envelope{Kind: kind, ID: wirefmt.NewID(1, uint64(time.Now().UnixNano())), From: "honest", To: to, Topic: "news", Body: []byte("lie")}
		b, err := env.Append(nil)
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	cfg := sp.Config{Identity: m.id, Node: "victim", Logger: slog.New(slog.DiscardHandler)}
	connections := func(s *nodeStats) { s.Rep, s.Pull = sp.Stats{}, sp.Stats{} }
	for _, a := range []attack{
		{"request", func(t testing.TB) {
			c, err := sp.DialRequestConn(t.Context(), "tls+tcp://"+victim.service(unicast.ServiceRep), cfg)
			if err != nil {
				t.Fatal(err)
			}
			defer c.Close()
			answer, err := c.Request(t.Context(), envelope(codec.KindRequest, "victim"))
			if err != nil {
				t.Fatal(err)
			}
			if r, err := wirefmt.ParseReply(answer, wirefmt.MaxBody); err != nil || r.Status != wirefmt.StatusUnproven {
				t.Errorf("got reply %+v, %v; want StatusUnproven", r, err)
			}
		}, func(s *nodeStats) *uint64 { return &s.Request.Unproven }, func(s *nodeStats) {
			connections(s)
			s.Request.Received, s.Request.BytesReceived = 0, 0
		}},
		{"push", func(t testing.TB) {
			c, err := sp.DialPushConn(t.Context(), "tls+tcp://"+victim.service(unicast.ServicePull), cfg)
			if err != nil {
				t.Fatal(err)
			}
			if err := c.Send(t.Context(), envelope(codec.KindPush, "victim")); err != nil {
				t.Error(err)
			}
			if err := c.Shutdown(t.Context()); err != nil {
				t.Error(err)
			}
		}, func(s *nodeStats) *uint64 { return &s.Push.Unproven }, func(s *nodeStats) {
			connections(s)
			s.Push.Received, s.Push.BytesReceived = 0, 0
		}},
		{"broadcast", func(t testing.TB) {
			text := envelope(codec.KindGossip, "")
			seal, err := m.id.Seal("broadcast", text)
			if err != nil {
				t.Fatal(err)
			}
			m.sender(victim, parleyFrame(frameGossip, wirefmt.AppendSealed(nil, seal, text)))(t)
		}, func(s *nodeStats) *uint64 { return &s.Broadcast.Unproven }, func(s *nodeStats) {
			s.Broadcast.Malformed, s.Broadcast.RelaysDropped, s.Gossip.GossipReceived = 0, 0, 0
		}},
	} {
		victim.withstand(t, a)
	}
}

func takeAddress(t *testing.T, at string) net.Listener {
	there, err := net.Listen("tcp", at)
	if errors.Is(err, syscall.EADDRINUSE) {
		t.Skip("another process has taken the port")
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = there.Close() })
	return there
}

// passMailboxDials forwards every port request on ln to mailbox, regardless of the requested instance.
func passMailboxDials(ln net.Listener, mailbox string) {
	for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
		go func() {
			defer conn.Close()
			var preamble [14]byte
			if _, err := io.ReadFull(conn, preamble[:]); err != nil || preamble[0] != 0xb0 {
				return
			}
			if inner, err := net.Dial("tcp", mailbox); err == nil {
				defer inner.Close()
				underlay.Splice(conn, inner, io.Copy)
			}
		}()
	}
}

// Another process takes the address of a node that has just died. The sender connects to it, sends no message, and
// does not block.
func TestWrongNodeAtTheAddress(t *testing.T) {
	t.Parallel()
	for name, listen := range map[string]func(t *testing.T, w *securedCluster, at string) (asked func() bool){
		"a member": func(t *testing.T, w *securedCluster, at string) func() bool {
			there, err := sp.ListenReplier("tls+tcp://127.0.0.1:0", func(context.Context, sp.Inbound) []byte { return nil },
				sp.Config{Identity: newMember(w).id, Logger: slog.New(slog.DiscardHandler)})
			if err != nil {
				t.Fatal(err)
			}
			go passMailboxDials(takeAddress(t, at), hostport(there.URL()))
			t.Cleanup(func() {
				if s := there.Stats(); s.MessagesIn > 0 {
					t.Errorf("the impostor received a message: %+v", s)
				}
				_ = there.Close()
			})
			return func() bool { s := there.Stats(); return s.Accepted+s.HandshakeFailed > 0 }
		},
		"a silent listener": func(t *testing.T, _ *securedCluster, at string) func() bool {
			there := takeAddress(t, at)
			_ = there.(*net.TCPListener).SetDeadline(time.Now().Add(soon))
			return func() bool {
				c, err := there.Accept()
				if err == nil {
					_ = c.Close()
				}
				return err == nil
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			w := newCluster(t)
			victim, honest := w.pair()
			at := honest.addr()
			honest.kill()
			asked := listen(t, w, at)
			s := victim.do(cmdSend, "honest", 2*time.Second)
			t.Log(s.Error)
			if s.Outcome != unicast.NotDelivered.String() {
				t.Errorf("Send = %+v, want NotDelivered", s)
			}
			victim.eventually("the sender connected to the impostor", asked, func() any { return s })
		})
	}
}

// Both the gossip port and the message port reject invalid certificates.
func TestInvalidCertificatesAreRejected(t *testing.T) {
	t.Parallel()
	w, foreign := newCluster(t), newCluster(t)
	brief := w.issue("late", pki.Leaf{Lifetime: time.Second})
	late, err := tls.LoadX509KeyPair(filepath.Join(brief, pki.FileCertificate), filepath.Join(brief, pki.FileKey))
	if err != nil {
		t.Fatal(err)
	}
	w.issue("victim", pki.Leaf{})
	w.write("victim", pki.FileRevoked, "node:outcast\n")
	victim := w.start("victim", nodeSpec{Dir: filepath.Join(w.dir, "victim")})
	rep := victim.service(unicast.ServiceRep)
	show := func(id *identity.Identity) *tls.Config {
		return &tls.Config{InsecureSkipVerify: true, GetClientCertificate: id.TLS().GetClientCertificate}
	}
	time.Sleep(time.Until(late.Leaf.NotAfter.Add(time.Second))) // wait for the certificate to expire
	for name, cfg := range map[string]*tls.Config{
		"none":            {InsecureSkipVerify: true},
		"from another CA": show(foreign.identity("honest", pki.Leaf{})),
		"expired":         {InsecureSkipVerify: true, Certificates: []tls.Certificate{late}},
		"revoked":         show(w.identity("outcast", pki.Leaf{})),
	} {
		knock := func(addr, protocol string) func(testing.TB) {
			return func(t testing.TB) {
				c, err := net.DialTimeout("tcp", addr, soon)
				if err != nil {
					t.Fatal(err)
				}
				defer c.Close()
				_ = c.SetDeadline(time.Now().Add(soon))
				cfg := cfg.Clone()
				if protocol != "" {
					cfg.NextProtos = []string{protocol}
				}
				over := tls.Client(c, cfg)
				if over.Handshake() == nil {
					_, _ = over.Write(greeting(protoReq))
					_, _ = over.Read(make([]byte, 1)) // waits for an alert or a close
				}
			}
		}
		rejected := func(s *nodeStats) *uint64 {
			if name == "revoked" {
				return &s.Gossip.Strangers.RevokedStreams
			}
			return &s.Gossip.Strangers.ForeignStreams
		}
		victim.withstand(t, attack{name + ", gossip", knock(victim.addr(), "parley/certified"), rejected, nil})
		victim.withstand(t, attack{name + ", messages", knock(rep, ""), func(s *nodeStats) *uint64 { return &s.Rep.HandshakeFailed },
			func(s *nodeStats) { s.Rep.Unidentified = 0 }})
	}
}
