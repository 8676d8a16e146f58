//go:build integration

package attack

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"reflect"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// A recordingProxy forwards traffic to a node and keeps a copy.
type recordingProxy struct {
	udp, on *net.UDPConn // udp receives from peers; on sends to the node
	tcp     net.Listener
	to      string
	open    []io.Closer
	wg      sync.WaitGroup

	mu      sync.Mutex
	packets [][]byte
	streams []*bytes.Buffer // bytes sent to the node
	conns   []net.Conn
	closed  bool
}

// newRecordingProxy listens on the node's advertised address, at, and forwards to its real address, to.
func newRecordingProxy(at, to string) (r *recordingProxy, err error) {
	road := &recordingProxy{to: to}
	defer func() {
		if err != nil {
			road.close()
		}
	}()
	r = road
	if r.udp, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(netip.MustParseAddrPort(at))); err != nil {
		return nil, err
	}
	r.open = append(r.open, r.udp)
	if r.on, err = net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.MustParseAddrPort(to))); err != nil {
		return nil, err
	}
	r.open = append(r.open, r.on)
	if r.tcp, err = net.Listen("tcp", at); err != nil {
		return nil, err
	}
	r.open = append(r.open, r.tcp)
	r.wg.Go(func() {
		for b := make([]byte, 64<<10); ; {
			n, err := r.udp.Read(b)
			if err != nil {
				return
			}
			r.mu.Lock()
			r.packets = append(r.packets, bytes.Clone(b[:n]))
			r.mu.Unlock()
			_, _ = r.on.Write(b[:n])
		}
	})
	r.wg.Go(func() {
		for {
			c, err := r.tcp.Accept()
			if err != nil {
				return
			}
			r.wg.Go(func() { r.forward(c) })
		}
	})
	return r, nil
}

func (r *recordingProxy) forward(from net.Conn) {
	defer from.Close()
	on, err := net.Dial("tcp", r.to)
	if err != nil {
		return
	}
	defer on.Close()
	copied := &bytes.Buffer{}
	r.mu.Lock()
	if r.closed {
		r.mu.Unlock()
		return
	}
	r.streams = append(r.streams, copied)
	r.conns = append(r.conns, from, on)
	r.mu.Unlock()
	r.wg.Go(func() {
		_, _ = io.Copy(from, on)
		_ = from.Close()
	})
	_, _ = io.Copy(io.MultiWriter(on, copied), from)
}

// close returns once the recording is complete.
func (r *recordingProxy) close() {
	for _, c := range r.open {
		_ = c.Close()
	}
	r.mu.Lock()
	r.closed = true
	for _, c := range r.conns {
		_ = c.Close()
	}
	r.mu.Unlock()
	r.wg.Wait()
}

// An on-path attacker replays everything that a node has received.
func TestReplay(t *testing.T) {
	testwait.LongOnly(t)
	t.Parallel()
	needAddresses(t)
	var (
		w      *securedCluster
		victim *node
		r      *recordingProxy
	)
	for try := 0; r == nil; try++ { // the port may be in use on the other address
		w = newCluster(t)
		victim = w.start("victim", nodeSpec{Advertise: address(1)})
		at := netip.MustParseAddrPort(victim.addr())
		var err error
		if r, err = newRecordingProxy(at.String(), fmt.Sprint(address(0), ":", at.Port())); err != nil && try == 5 {
			t.Fatal(err)
		}
	}
	closed := sync.OnceFunc(r.close)
	t.Cleanup(closed)
	honest, guest := w.start("honest", nodeSpec{}), w.start("guest", nodeSpec{})
	do := func(n *node, cmd string, args ...any) {
		t.Helper()
		if s := n.do(cmd, args...); s.Error != "" {
			t.Fatal(s.Error)
		}
	}
	mailAt := func(r nodeReport) string {
		for _, m := range r.Members {
			if m.Name == "honest" {
				return m.Services["mail"].URL
			}
		}
		return ""
	}
	for _, port := range []string{":25", ":26"} {
		do(honest, cmdAdvertise, "mail", port)
		victim.wait("honest's mail service is listed", func(r nodeReport) bool { return mailAt(r) == "tls+tcp://"+address(0)+port })
	}
	do(honest, cmdBroadcast, "once")
	do(guest, cmdLeave)
	before := victim.wait("the broadcast and the leave have arrived", func(r nodeReport) bool {
		return len(r.Heard) == 1 && slices.ContainsFunc(r.Members, func(m cluster.Member) bool { return m.Status == cluster.Left })
	})

	r.mu.Lock()
	packets, streams := slices.Clone(r.packets), len(r.streams)
	r.mu.Unlock()
	if len(packets) < 10 || streams == 0 {
		t.Fatalf("recorded %d packets and %d streams, want at least 10 and 1", len(packets), streams)
	}
	for range 3 {
		sendPackets(t, r.to, packets...)
	}
	had := before.Stats.Gossip.Rejected.Unsigned
	victim.wait("all replayed packets are processed", func(now nodeReport) bool {
		sendPackets(t, r.to, sealed(sealer(t, w.key), labeled(w.name, goodbye)))
		return now.Stats.Gossip.Rejected.Unsigned > had
	})
	do(honest, cmdBroadcast, "twice")
	after := victim.wait("a new broadcast arrives", func(r nodeReport) bool { return len(r.Heard) > 1 })
	if !reflect.DeepEqual(before.Members, after.Members) || len(after.Heard) != 2 {
		t.Errorf("replaying %d packets changed the state from\n%+v\nto\n%+v %q", len(packets), before.Members, after.Members, after.Heard)
	}

	closed()
	for _, stream := range r.streams {
		replayStream(t, victim, r.to, stream.Bytes())
	}
	if heard := victim.look().Heard; len(heard) != 2 {
		t.Errorf("got the broadcasts %q after the replay, want two", heard)
	}
}

// replayStream sends a recorded stream to the victim at addr, and checks that the victim rejects it.
func replayStream(t *testing.T, victim *node, addr string, stream []byte) {
	t.Helper()
	failedHandshakes := func(r nodeReport) uint64 {
		return r.Stats.Gossip.Strangers.ForeignStreams + r.Stats.Gossip.Strangers.MuteStreams
	}
	before := failedHandshakes(victim.look())

	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	_ = c.SetDeadline(time.Now().Add(soon))
	_, _ = c.Write(stream)
	_ = c.(*net.TCPConn).CloseWrite()
	answered, err := io.Copy(io.Discard, c)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		t.Fatal("the victim kept a replayed stream open")
	}

	// Each of these bytes starts a preamble. All other streams start with the TLS handshake of gossip.
	const (
		sharedPort = "\xb0" // for example, a broadcast's unicast connection
		dialBack   = "\xb1" // carries an expired token
		relay      = "\xb2" // occurs if a slow dial-back has briefly made a node a leaf
	)
	switch {
	case bytes.HasPrefix(stream, []byte(sharedPort)), bytes.HasPrefix(stream, []byte(relay)):
		// These streams are not checked, because their handshake usually fails at another listener or node.
	case bytes.HasPrefix(stream, []byte(dialBack)):
		if answered > 0 {
			t.Errorf("a replayed dial-back got %d bytes, want 0", answered)
		}
	default:
		// The counter may grow by more than one, because the victim also counts an honest handshake that was
		// interrupted when the proxy closed.
		victim.wait("the replayed stream is rejected", func(r nodeReport) bool { return failedHandshakes(r) > before })
	}
}
