//go:build integration

package endpoints

import (
	"bytes"
	"fmt"
	"sync"
	"testing"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol/push"
	"go.nanomsg.org/mangos/v3/protocol/req"
	_ "go.nanomsg.org/mangos/v3/transport/tcp"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/unicast"
)

// plainNodes starts a cluster whose nodes accept messages from plain SP programs.
func plainNodes(t *testing.T, n int) []*harness.Node {
	t.Helper()
	return harness.Start(t, n, harness.Options{Profile: cluster.WAN, Unicast: unicast.Config{Plain: unicast.PlainOn}})
}

// plainURL waits until from knows node's service and returns its URL.
func plainURL(t *testing.T, from *harness.Node, node, service string) string {
	t.Helper()
	if err := from.Cluster.WaitForNode(within(t), node, service); err != nil {
		t.Fatal(err)
	}
	e, err := from.Cluster.Lookup(node, service)
	if err != nil {
		t.Fatal(err)
	}
	return e.URL
}

// dialed configures a new mangos socket and connects it to url.
func dialed(t *testing.T, sock mangos.Socket, err error, url string) mangos.Socket {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { sock.Close() })
	if err := sock.SetOption(mangos.OptionMaxRecvSize, 2<<20); err != nil { // the default is 1 MiB, including the SP header
		t.Fatal(err)
	}
	if err := sock.SetOption(mangos.OptionSendDeadline, testwait.Limit); err != nil {
		t.Fatal(err)
	}
	if err := sock.Dial(url); err != nil {
		t.Fatal(err)
	}
	return sock
}

func mangosReq(t *testing.T, url string) mangos.Socket {
	t.Helper()
	sock, err := req.NewSocket()
	sock = dialed(t, sock, err, url)
	if err := sock.SetOption(mangos.OptionRecvDeadline, testwait.Limit); err != nil {
		t.Fatal(err)
	}
	return sock
}

func mangosPush(t *testing.T, url string) mangos.Socket {
	t.Helper()
	sock, err := push.NewSocket()
	return dialed(t, sock, err, url)
}

// Stock mangos sockets can send requests and pushes given only a URL.
func TestPlainMangos(t *testing.T) {
	nodes := plainNodes(t, 2)
	node1, node2 := nodes[0], nodes[1]
	sock := mangosReq(t, plainURL(t, node1, "node2", unicast.ServicePlainRep))
	sizes := []int{0, 1, 16 << 10, 1<<20 - 1, 1 << 20}
	for _, size := range sizes {
		body := bytes.Repeat([]byte{byte(size), 0, 0xff, '\n'}, size/4+1)[:size]
		if err := sock.Send(body); err != nil {
			t.Fatal(err)
		}
		reply, err := sock.Recv()
		if err != nil || !bytes.Equal(reply, body) {
			t.Errorf("sent %d bytes, got %d back, %v; want an exact echo", size, len(reply), err)
		}
	}
	pushes := mangosPush(t, plainURL(t, node1, "node2", unicast.ServicePlainPull))
	for i := range 10 {
		if err := pushes.Send([]byte{byte(i)}); err != nil {
			t.Fatal(err)
		}
	}
	testwait.For(t, "node2 has got all messages", func() bool { return len(node2.Mails()) == len(sizes)+10 })
	for i, m := range node2.Mails() {
		if !m.Plain || m.From != "" || m.Topic != "" || m.Remote == nil || (m.Kind == codec.KindRequest) != (i < len(sizes)) {
			t.Errorf("message %d is %+v, want a plain message of the right kind without sender or topic", i, m)
		}
		if j := i - len(sizes); j >= 0 && (len(m.Body) != 1 || m.Body[0] != byte(j)) {
			t.Errorf("push %d has body %v, want its index", j, m.Body)
		}
	}
	if len(node1.Mails()) != 0 {
		t.Error("node1 received messages that were sent to node2")
	}

	// Send concurrently, both within one connection and across several.
	var wg sync.WaitGroup
	for s := range 8 {
		sock := mangosReq(t, plainURL(t, node1, "node2", unicast.ServicePlainRep))
		for c := range 8 {
			ctx, err := sock.OpenContext()
			if err != nil {
				t.Fatal(err)
			}
			wg.Go(func() {
				for i := range 20 {
					body := fmt.Sprint(s, c, i)
					if err := ctx.Send([]byte(body)); err != nil {
						t.Error(err)
					} else if reply, err := ctx.Recv(); err != nil || string(reply) != body {
						t.Errorf("Recv = %q, %v; want %q", reply, err, body)
					}
				}
			})
		}
	}
	wg.Wait()
}
