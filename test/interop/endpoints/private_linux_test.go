//go:build integration

package endpoints

import (
	"context"
	"io"
	"log/slog"
	"net"
	"testing"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/otheruser"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/unicast"
)

func startWithEveryEndpoint(t *testing.T, name, bind string, insecure bool) *parley.Node {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	n, err := parley.Start(parley.Config{
		Name: name, Bind: bind, Insecure: insecure, Logger: log, Handler: parley.NewMux(), Mail: unicast.Config{Plain: unicast.PlainOn},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = n.Close() })
	puller, _ := sp.NewPuller(func(context.Context, sp.Inbound) {}, sp.Config{Logger: log})
	t.Cleanup(func() { _ = puller.Close() })
	if _, err := puller.Offer(n.Cluster, "jobs"); err != nil {
		t.Fatal(err)
	}
	return n
}

// handshakes reports whether the SP listener at e answers the header of its peer.
func handshakes(t *testing.T, e cluster.Endpoint, protocol byte) bool {
	t.Helper()
	conn, err := net.Dial("tcp", e.HostPort())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_, _ = conn.Write([]byte{0, 'S', 'P', 0, 0, protocol, 0, 0})
	_, err = io.ReadFull(conn, make([]byte, 8))
	return err == nil
}

func TestOnlyAnInsecureNodeServesOtherUsers(t *testing.T) {
	const req, push = 0x30, 0x50
	offered, _ := sp.ServiceName("jobs", "pull")
	for _, insecure := range []bool{false, true} {
		n := startWithEveryEndpoint(t, "node1", "127.0.0.1:0", insecure)
		for service, protocol := range map[string]byte{
			unicast.ServiceRep: req, unicast.ServicePlainRep: req, unicast.ServicePull: push, unicast.ServicePlainPull: push, offered: push,
		} {
			e, err := n.Cluster.Lookup("node1", service)
			if err != nil {
				t.Fatal(err)
			}
			if !handshakes(t, e, protocol) {
				t.Errorf("%s rejects its own user", service)
			}
			otheruser.Do(t, func() {
				if served := handshakes(t, e, protocol); served != insecure {
					t.Errorf("with Insecure %t, %s serves another user: %t", insecure, service, served)
				}
			})
		}
	}
}

// Linux would connect from 127.0.0.1.
func TestNodeConnectsFromItsBoundAddress(t *testing.T) {
	const bound = "127.0.0.79"
	n := startWithEveryEndpoint(t, "node1", bound+":0", false)
	pusher, _ := sp.NewPusher(sp.Config{Plain: true, Logger: slog.New(slog.DiscardHandler)})
	defer pusher.Close()
	for name, connect := range map[string]func(addr string){
		"gossip": func(addr string) { _ = n.Cluster.RetryJoin(addr) },
		"SP name": func(addr string) {
			service, _ := sp.ServiceName("elsewhere", "pull")
			_ = n.Cluster.Advertise(service, "tcp://"+addr)
			_ = pusher.Follow(n.Cluster, "elsewhere")
		},
	} {
		ln, err := net.Listen("tcp", bound+":0")
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		connect(ln.Addr().String())
		conn, err := ln.Accept()
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		if from := conn.RemoteAddr().(*net.TCPAddr).IP.String(); from != bound {
			t.Errorf("%s: the connection comes from %s", name, from)
		}
	}
}
