package trust

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
)

// amongOlderPeers is a node whose peer runs a release without greetings.
type amongOlderPeers struct{ *running }

func (n amongOlderPeers) Dial(context.Context, Contact) (net.Conn, error) {
	config := n.peers[0].id.TLS()
	config.NextProtos = []string{earlierProtocol}
	near, far := net.Pipe()
	go io.Copy(io.Discard, tls.Server(far, config))
	return near, nil
}

func (n amongOlderPeers) Members() []Member {
	members := n.running.Members()
	members[0].Addr = netip.MustParseAddrPort("192.0.2.1:7946")
	return members
}

func TestPeerOfAnOlderReleaseEndsTheCatchUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, all := issuers(t, "node", "older")
		node := all[0]
		node.peers = all[1:]
		node.node = amongOlderPeers{run(node)}
		node.MarkStale()
		if node.cfg.Gate.IsOpen() {
			t.Fatal("the gate is open before a peer has responded")
		}
		node.Start()
		time.Sleep(10 * time.Second)
		if !node.cfg.Gate.IsOpen() || len(node.Answered()) != 1 {
			t.Errorf("gate open = %v, after responses from %v", node.cfg.Gate.IsOpen(), node.Answered())
		}
	})
}
