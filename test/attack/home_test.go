//go:build integration

package attack

import (
	"encoding/binary"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/freeport"
	"github.com/parley-mesh/parley/test/tools/harness"
)

// A tap is a TCP proxy in front of a node's gossip port that records both directions.
type tap struct {
	net.Listener
	mu             sync.Mutex
	received, sent []*harness.Buffer // one buffer per connection
}

func newTap(t *testing.T, to string) *tap {
	t.Helper()
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	p := &tap{Listener: ln}
	var running sync.WaitGroup
	t.Cleanup(func() { // runs after the nodes have exited and closed their connections
		_ = ln.Close()
		running.Wait()
	})
	running.Go(func() {
		for {
			outside, err := ln.Accept()
			if err != nil {
				return
			}
			running.Go(func() { p.forward(outside, to) })
		}
	})
	return p
}

func (p *tap) forward(outside net.Conn, to string) {
	defer outside.Close()
	inside, err := net.Dial("tcp", to)
	if err != nil {
		return
	}
	defer inside.Close()
	received, sent := new(harness.Buffer), new(harness.Buffer)
	p.mu.Lock()
	p.received, p.sent = append(p.received, received), append(p.sent, sent)
	p.mu.Unlock()
	underlay.Splice(outside, inside, func(to io.Writer, from io.Reader) (int64, error) {
		if from == outside {
			return io.Copy(to, io.TeeReader(from, received))
		}
		return io.Copy(to, io.TeeReader(from, sent))
	})
}

// A home relays the ciphertext between two leaves unchanged, so it does not terminate TLS.
func TestHomeCannotReadRelayedTraffic(t *testing.T) {
	t.Parallel()
	w := newCluster(t)
	bind := freeport.Addr(t)
	p := newTap(t, bind)
	w.start("home", nodeSpec{Bind: bind, Advertise: p.Addr().String()})
	from, to := w.start("from", nodeSpec{Leaf: cluster.LeafAlways}), w.start("to", nodeSpec{Leaf: cluster.LeafAlways})
	if s := from.do(cmdSend, "to", soon); s.Error != "" || len(to.look().Heard) != 1 {
		t.Fatalf("Send = %+v, received %q; want no error and one message", s, to.look().Heard)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	const splice, clientHello = "\xb2", "\x16\x03\x01"
	passedOn := false
	for i := range p.received {
		received := p.received[i].String()
		if strings.Contains(received+p.sent[i].String(), "for to only") {
			t.Error("the message passed through the home in plaintext")
		}
		if !strings.HasPrefix(received, splice) {
			continue
		}
		session := received[3+int(binary.BigEndian.Uint16([]byte(received[1:]))):]
		passedOn = passedOn || strings.HasPrefix(session, clientHello) &&
			slices.ContainsFunc(p.sent, func(sent *harness.Buffer) bool { return sent.String() == session })
	}
	if !passedOn {
		t.Error("the home relayed no TLS session unchanged")
	}
}
