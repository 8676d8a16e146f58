package admin_test

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/agent/server"
	"github.com/parley-mesh/parley/internal/auth/access"
	"github.com/parley-mesh/parley/internal/control/socket"
	"github.com/parley-mesh/parley/internal/control/socket/sockettest"
	"github.com/parley-mesh/parley/internal/net/underlay"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// routing is a fake agent with a Router. The dialed node's name selects the behavior of Dial.
type routing struct {
	*registry
	peer     net.Listener      // the target of all dials
	shared   chan net.Listener // fake gossip ports, one for each call of Share
	standIns chan net.Conn     // stand-in connections of the first dials
}

func (r *routing) Router() underlay.Router { return r }

func (r *routing) Dial(_ context.Context, node, _, _ string) (net.Conn, error) {
	switch node {
	case "unshared":
		return nil, underlay.ErrDirect
	case "asleep":
		return nil, errors.New("no home of asleep answers")
	}
	conn, err := net.Dial("tcp", r.peer.Addr().String())
	switch {
	case err != nil:
		return nil, err
	case node == "spliced":
		return &underlay.Spliced{Conn: conn, OnwardRoundTrip: time.Second}, nil
	case node == "wrapped":
		return struct{ *net.TCPConn }{conn.(*net.TCPConn)}, nil
	}
	return conn, nil
}

func (r *routing) Substitute(_, standIn net.Conn) { r.standIns <- standIn }

func (r *routing) Share(net.Listener) net.Listener {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		panic(err)
	}
	r.shared <- ln
	return ln
}

func listen(t *testing.T, network, address string) net.Listener {
	t.Helper()
	ln, err := net.Listen(network, address)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = ln.Close() })
	return ln
}

func startRouting(t *testing.T, path string) (r *routing, stop func()) {
	t.Helper()
	r = &routing{newRegistry(), listen(t, "tcp", "127.0.0.1:0"), make(chan net.Listener, 1), make(chan net.Conn, 8)}
	s, err := socket.Listen(path)
	if err != nil {
		t.Fatal(err)
	}
	srv := server.Serve(s, r, slog.New(slog.DiscardHandler))
	stop = sync.OnceFunc(func() {
		close(r.stopped)
		_ = srv.Close()
	})
	t.Cleanup(stop)
	return r, stop
}

// exchange checks that data and EOF pass in both directions between near and the next connection that far accepts.
func exchange(t *testing.T, near net.Conn, far net.Listener) (seenAs net.Addr) {
	t.Helper()
	defer near.Close()
	conn, err := far.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	for _, ends := range [][2]net.Conn{{near, conn}, {conn, near}} {
		_, err := io.WriteString(ends[0], "bare bytes")
		if err := errors.Join(err, underlay.CloseWrite(ends[0])); err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(ends[1]); string(got) != "bare bytes" {
			t.Fatalf("got %q, %v; want bare bytes", got, err)
		}
	}
	return conn.RemoteAddr()
}

func dialThrough(t *testing.T, d *admin.Directory, node string) net.Conn {
	t.Helper()
	conn, err := access.HostOf(d).Router.Dial(t.Context(), node, "shout/rep", "192.0.2.1:1")
	if err != nil {
		t.Fatal(err)
	}
	return conn
}

func needDescriptors(t *testing.T) {
	if !socket.PassesDescriptors {
		t.Skip("this system cannot pass descriptors")
	}
}

func TestDialedConnectionsOutliveTheAgent(t *testing.T) {
	needDescriptors(t)
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	r, stop := startRouting(t, path)
	d, _ := openDirectory(t, path)
	plain, spliced := dialThrough(t, d, "member"), dialThrough(t, d, "spliced")
	stop()
	if _, ok := plain.(*net.TCPConn); !ok {
		t.Errorf("got a %T, want a *net.TCPConn", plain)
	}
	if s, ok := spliced.(*underlay.Spliced); !ok || s.OnwardRoundTrip != time.Second {
		t.Errorf("connection through a home: got %#v, want a Spliced with a round trip of 1s", spliced)
	}
	exchange(t, plain, r.peer)
	exchange(t, spliced, r.peer)
}

func TestDialedConnectionClosesWithItsStandIn(t *testing.T) {
	needDescriptors(t)
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	r, _ := startRouting(t, path)
	d, _ := openDirectory(t, path)
	for _, node := range []string{"member", "spliced"} {
		conn := dialThrough(t, d, node)
		_ = testwait.Receive(t, "the stand-in", r.standIns).Close()
		if _, err := conn.Read(make([]byte, 1)); !errors.Is(err, net.ErrClosed) {
			t.Errorf("%s: got %v, want net.ErrClosed", node, err)
		}
	}
}

func TestStandInClosesWithItsConnection(t *testing.T) {
	needDescriptors(t)
	t.Parallel()
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	r, _ := startRouting(t, path)
	d, _ := openDirectory(t, path)
	exchange(t, dialThrough(t, d, "member"), r.peer)
	standIn := testwait.Receive(t, "the stand-in", r.standIns)
	testwait.For(t, "the agent closes the stand-in", func() bool { return underlay.IsClosed(standIn) })
}

func TestAgentCopiesWhatItCannotPass(t *testing.T) {
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	r, stop := startRouting(t, path)
	d, _ := openDirectory(t, path)
	conn := dialThrough(t, d, "wrapped")
	if got, want := conn.RemoteAddr().String(), r.peer.Addr().String(); got != want {
		t.Errorf("the peer is at %s, want %s", got, want)
	}
	exchange(t, conn, r.peer)

	conn = dialThrough(t, d, "wrapped")
	defer conn.Close()
	stop()
	if _, err := conn.Read(make([]byte, 1)); err == nil {
		t.Error("a copied connection has outlived the agent")
	}
}

// A socket forwarded by ssh carries bytes but drops descriptors.
func TestDialThroughAForwardedSocket(t *testing.T) {
	dir := sockettest.ShortDir(t)
	r, _ := startRouting(t, filepath.Join(dir, "a.sock"))
	var forwarding sync.WaitGroup
	t.Cleanup(forwarding.Wait)
	front := listen(t, "unix", filepath.Join(dir, "b.sock"))
	forwarding.Go(func() {
		for {
			in, err := front.Accept()
			if err != nil {
				return
			}
			forwarding.Go(func() {
				defer in.Close()
				if out, err := net.Dial("unix", filepath.Join(dir, "a.sock")); err == nil {
					defer out.Close()
					underlay.Splice(in, out, io.Copy)
				}
			})
		}
	})
	d, _ := openDirectory(t, front.Addr().String())
	conn := dialThrough(t, d, "member")
	if socket.PassesDescriptors { // discard the connection of the first attempt
		if lost, err := r.peer.Accept(); err == nil {
			_ = lost.Close()
		}
	}
	exchange(t, conn, r.peer)
}

func TestDialsThatTheAgentDoesNotMake(t *testing.T) {
	dir := sockettest.ShortDir(t)
	path := filepath.Join(dir, "a.sock")
	_, stop := startRouting(t, path)
	d, _ := openDirectory(t, path)
	dial := func(node string) error {
		_, err := access.HostOf(d).Router.Dial(t.Context(), node, "shout/rep", "192.0.2.1:1")
		return err
	}
	if err := dial("asleep"); err == nil || !strings.Contains(err.Error(), "no home of asleep answers") {
		t.Errorf("failing dial: got %v, want the agent's error", err)
	}
	if err := dial("unshared"); err != underlay.ErrDirect {
		t.Errorf("provider without a shared port: got %v, want ErrDirect", err)
	}
	stop()
	if err := dial("member"); err != underlay.ErrDirect {
		t.Errorf("without an agent: got %v, want ErrDirect", err)
	}
}

func TestSharedListenerGetsConnectionsAcrossRestarts(t *testing.T) {
	needDescriptors(t)
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	r, stop := startRouting(t, path)
	d, _ := openDirectory(t, path)
	ln := access.HostOf(d).Router.Share(listen(t, "tcp", "127.0.0.1:0"))
	defer ln.Close()
	connectVia := func(entry net.Listener) {
		t.Helper()
		conn, err := net.Dial("tcp", entry.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		if seenAs := exchange(t, conn, ln); seenAs.String() != conn.LocalAddr().String() {
			t.Errorf("a connection from %s is seen as from %s", conn.LocalAddr(), seenAs)
		}
	}
	connectVia(ln)
	connectVia(testwait.Receive(t, "the port is shared", r.shared))
	stop()
	r, _ = startRouting(t, path)
	gossipPort := testwait.Receive(t, "the port is shared again", r.shared)
	connectVia(gossipPort)

	_ = ln.Close()
	testwait.For(t, "the sharing ends", func() bool {
		return errors.Is(gossipPort.(*net.TCPListener).SetDeadline(time.Time{}), net.ErrClosed)
	})
}

// An exposed external program has no listener in this process.
func TestOnlyOffersOfSharedListenersAreShared(t *testing.T) {
	path := filepath.Join(sockettest.ShortDir(t), "a.sock")
	r, _ := startRouting(t, path)
	d, _ := openDirectory(t, path)
	ln := access.HostOf(d).Router.Share(listen(t, "tcp", "127.0.0.1:0"))
	defer ln.Close()
	_, port, _ := net.SplitHostPort(ln.Addr().String())
	if err := errors.Join(d.Advertise("own/rep", ":"+port), d.Advertise("foreign/rep", "tcp://0.0.0.0:1")); err != nil {
		t.Fatal(err)
	}
	r.change(func() {
		if !r.offers["own/rep"].Shared || r.offers["foreign/rep"].Shared {
			t.Errorf("got offers %+v, want only own/rep shared", r.offers)
		}
	})
}
