//go:build integration

package endpoints

import (
	"errors"
	"fmt"
	"maps"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.nanomsg.org/mangos/v3"
	"go.nanomsg.org/mangos/v3/protocol/pub"
	"go.nanomsg.org/mangos/v3/protocol/rep"
	"go.nanomsg.org/mangos/v3/protocol/req"
	"go.nanomsg.org/mangos/v3/protocol/sub"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/unicast"
)

const waitLimit = testwait.Limit

var registrations atomic.Int64

// registerScheme registers n's names under a new mangos URL scheme and returns the URL prefix.
func registerScheme(t *testing.T, n *harness.Node) (scheme string) {
	t.Helper()
	scheme = fmt.Sprintf("%s.%d", n.Name, registrations.Add(1))
	unregister, err := sp.RegisterNames(scheme, n.Cluster)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(unregister)
	return scheme + "://"
}

func stockSocket(t *testing.T, open func() (mangos.Socket, error)) mangos.Socket {
	t.Helper()
	s, err := open()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = s.Close() })
	for _, o := range []string{mangos.OptionRecvDeadline, mangos.OptionSendDeadline} {
		_ = s.SetOption(o, waitLimit)
	}
	return s
}

// trackPipes returns a function that builds a condition: s has exactly one pipe to each of the given nodes.
func trackPipes(s mangos.Socket) func(nodes ...string) func() bool {
	var mu sync.Mutex
	pipes := make(map[string]int)
	s.SetPipeEventHook(func(e mangos.PipeEvent, p mangos.Pipe) {
		v, err := p.GetOption(sp.OptionNode)
		if err != nil {
			return
		}
		mu.Lock()
		defer mu.Unlock()
		switch node := v.(string); e {
		case mangos.PipeEventAttached:
			pipes[node]++
		case mangos.PipeEventDetached:
			if pipes[node]--; pipes[node] == 0 {
				delete(pipes, node)
			}
		}
	})
	return func(nodes ...string) func() bool {
		want := make(map[string]int)
		for _, n := range nodes {
			want[n]++
		}
		return func() bool {
			mu.Lock()
			defer mu.Unlock()
			return maps.Equal(pipes, want)
		}
	}
}

func listenAt(t *testing.T, s mangos.Socket, url string) {
	t.Helper()
	if err := s.Listen(url); err != nil {
		t.Fatal(err)
	}
}

// A stock SUB socket follows the publishers of a name as they join, die, restart elsewhere and leave.
func TestMangosFollowsNames(t *testing.T) {
	t.Parallel()
	nodes := harness.Start(t, 3, harness.Options{})
	s := stockSocket(t, sub.NewSocket)
	_ = s.SetOption(mangos.OptionSubscribe, "")
	leads := trackPipes(s)
	here := registerScheme(t, nodes[0])
	if err := s.Dial(here + "prices"); err == nil {
		t.Error("Dial succeeded for a name that no node offers")
	}
	if err := s.DialOptions(here+"prices", map[string]any{mangos.OptionDialAsynch: true}); err != nil {
		t.Fatal(err)
	}
	offer := func(n *harness.Node) mangos.Socket {
		p := stockSocket(t, pub.NewSocket)
		listenAt(t, p, registerScheme(t, n)+"prices")
		return p
	}
	offer(nodes[1])
	p2 := offer(nodes[2])
	testwait.For(t, "it follows both", leads("node2", "node3"))
	saying, said := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(said)
		for {
			select {
			case <-saying:
				return
			default:
				_ = p2.Send([]byte("news"))
				time.Sleep(time.Millisecond)
			}
		}
	}()
	if m, err := s.Recv(); err != nil || string(m) != "news" {
		t.Errorf("Recv = %q, %v; want news", m, err)
	}
	close(saying)
	<-said

	nodes[2].Kill() // the publisher socket stays open, but its node is gone
	testwait.For(t, "the failed node is dropped", leads("node2"))
	again := nodes[2].Restart()
	testwait.For(t, "it is back", func() bool { return len(again.Cluster.Members()) == 3 })
	offer(again)
	testwait.For(t, "it is followed again", leads("node2", "node3"))
	nodes[1].Leave()
	testwait.For(t, "the node that left is dropped", leads("node3"))
	offer(nodes[0])
	testwait.For(t, "a node is its own provider", leads("node1", "node3"))
}

// A stock REQ socket gets a reply to every request while its providers are killed.
func TestMangosRequestsByName(t *testing.T) {
	t.Parallel()
	nodes := harness.Start(t, 4, harness.Options{})
	q := stockSocket(t, req.NewSocket)
	_ = q.SetOption(mangos.OptionRetryTime, time.Hour) // only a lost pipe may trigger a retry
	leads := trackPipes(q)
	servers := make(map[string]mangos.Socket)
	for _, n := range nodes[1:] {
		r := stockSocket(t, rep.NewSocket)
		servers[n.Name] = r
		listenAt(t, r, registerScheme(t, n)+"resize")
		go func() {
			for {
				m, err := r.Recv()
				switch {
				case err == nil:
					_ = r.Send(append(m, " by "+n.Name...))
				case !errors.Is(err, mangos.ErrRecvTimeout):
					return
				}
			}
		}()
	}
	if err := q.DialOptions(registerScheme(t, nodes[0])+"resize", map[string]any{mangos.OptionDialAsynch: true}); err != nil {
		t.Fatal(err)
	}
	testwait.For(t, "it follows all", leads("node2", "node3", "node4"))
	for i := range 300 {
		switch i {
		case 100: // socket and node both fail
			_ = servers["node2"].Close()
			nodes[1].Kill()
		case 200: // only the node fails
			nodes[2].Kill()
		}
		question := fmt.Sprint("picture ", i)
		if err := q.Send([]byte(question)); err != nil {
			t.Fatal(err)
		}
		m, err := q.Recv()
		if err != nil || string(m[:len(question)]) != question {
			t.Fatalf("Recv = %q, %v; want a reply to %q", m, err, question)
		}
	}
	testwait.For(t, "one is left", leads("node4"))
}

// A node's plain endpoint can be dialed by name.
func TestMangosPlainEndpoints(t *testing.T) {
	t.Parallel()
	nodes := harness.Start(t, 2, harness.Options{Unicast: unicast.Config{Plain: unicast.PlainOn}})
	here := registerScheme(t, nodes[0])
	q := stockSocket(t, req.NewSocket)
	if err := nodes[0].Cluster.WaitForNode(within(t), "node2", unicast.ServicePlainRep); err != nil {
		t.Fatal(err)
	}
	if err := q.Dial(here + "node2/rep"); err != nil {
		t.Fatal(err)
	}
	if err := q.Send([]byte("hello")); err != nil {
		t.Fatal(err)
	}
	if m, err := q.Recv(); err != nil || string(m) != "hello" {
		t.Errorf("Recv = %q, %v; want hello", m, err)
	}
}

// A node that is bound to all interfaces offers a name at its advertised address.
func TestMangosNamesOnAllInterfaces(t *testing.T) {
	t.Parallel()
	nodes := harness.Start(t, 1, harness.Options{Cluster: func(c *cluster.Config) {
		c.Bind, c.Advertise, c.Insecure = "0.0.0.0:0", "127.0.0.1", true
	}})
	here := registerScheme(t, nodes[0])
	r, q := stockSocket(t, rep.NewSocket), stockSocket(t, req.NewSocket)
	listenAt(t, r, here+"resize")
	if err := q.Dial(here + "resize"); err != nil {
		t.Fatal(err)
	}
	_ = q.Send([]byte("hello"))
	if m, err := r.Recv(); err != nil || string(m) != "hello" {
		t.Errorf("Recv = %q, %v; want hello", m, err)
	}
}
