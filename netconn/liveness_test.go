package netconn_test

import (
	"bytes"
	"io"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/conntest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/parleytest"
)

func TestConnectionClosesWhenPeerIsKilled(t *testing.T) {
	eachPath(t, func(t *testing.T, c *parleytest.Cluster, a, b *parley.Node) {
		near, _ := connect(t, a, b)
		c.Kill("b")
		within(t, 10*time.Millisecond, func() { wantError(t, readError(near), netconn.ErrLost) })
	})
}

// The kernel reports a reset to only one call, and returns EOF to later reads.
func TestReadNeverTakesAResetForEOF(t *testing.T) {
	if runtime.GOOS != "linux" {
		t.Skip("only Linux reports the state of a socket")
	}
	onLoopback(t, func(t *testing.T, a, b *parley.Node) {
		near, _ := connect(t, a, b)
		written := make(chan error)
		go func() {
			_, err := near.Write(make([]byte, 32<<20))
			written <- err
		}()
		must(t, b.Net.Close())
		wantError(t, <-written, netconn.ErrLost)
		wantError(t, readError(near), netconn.ErrLost)
		wantError(t, readError(near), netconn.ErrLost)
	})
}

func TestConnectionIsLostWhenPeerIsUnreachable(t *testing.T) {
	eachPath(t, func(t *testing.T, c *parleytest.Cluster, a, b *parley.Node) {
		near, far := connect(t, a, b)
		time.Sleep(time.Second)
		c.Cut("b")
		within(t, 30*time.Second, func() {
			_, err := near.Write(make([]byte, 8<<20))
			wantError(t, err, netconn.ErrLost, "a->b")
			_, err = io.ReadAll(near)
			wantError(t, err, netconn.ErrLost)
			wantError(t, readError(far), netconn.ErrLost)
		})
	})
}

func TestBytesThatArrivedAreReadBeforeTheLoss(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		near, far := connect(t, a, start(c, "b"))
		io.WriteString(far, "last words")
		time.Sleep(time.Second)
		c.Cut("b")
		time.Sleep(time.Minute)
		got, err := io.ReadAll(near)
		wantError(t, err, cluster.ErrFailed, "no data has been transferred for 10s")
		if string(got) != "last words" {
			t.Errorf("read %q, want the data that was sent before the partition", got)
		}
		if s := a.Net.Stats(); s.Lost != 1 {
			t.Errorf("got %+v, want 1 lost connection", s)
		}
	})
}

// The link is cut before b is killed, as if its host had lost power, so node a receives no FIN or reset.
func TestConnectionIsLostWhenPeerRestarts(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a := c.Start(parley.Config{Name: "a", Net: netconn.Config{LostAfter: time.Hour}})
		b, _ := start(c, "b"), start(c, "m")
		dialed, _ := connect(t, a, b)
		_, accepted := connect(t, b, a)
		c.CutLink("a", "b")
		c.Kill("b")
		start(c, "b")
		within(t, 3*time.Second, func() {
			wantError(t, readError(dialed), netconn.ErrLost, "the node has restarted")
			wantError(t, readError(accepted), netconn.ErrLost, "the node has restarted")
		})
	})
}

func TestConnectionSurvivesShortPartition(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b, _ := start(c, "a"), start(c, "b"), start(c, "m")
		near, far := connect(t, a, b)
		c.Cut("b")
		for member, _ := a.Cluster.Member("b"); member.Status == cluster.Alive; member, _ = a.Cluster.Member("b") {
			time.Sleep(100 * time.Millisecond)
		}
		c.Heal()
		time.Sleep(time.Minute)
		wantTransfer(t, near, far)
		wantTransfer(t, far, near)
	})
}

func TestSlowConnectionIsNotTreatedAsLost(t *testing.T) {
	testwait.Heavy(t)
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a := c.Start(parley.Config{Name: "a", Net: netconn.Config{Linger: time.Hour}}) // longer than the reader's pause
		near, far := connect(t, a, start(c, "b"))
		c.SetLink("a", "b", parleytest.Link{Rate: 64_000, RoundTrip: 300 * time.Millisecond, Buffer: 2 * time.Second})
		data := conntest.Pattern(2 << 20)
		go func() {
			near.Write(data)
			near.Close()
		}()
		time.Sleep(10 * time.Minute) // simulates a reader that is busy with other work
		if got, err := io.ReadAll(far); err != nil || !bytes.Equal(got, data) {
			t.Errorf("read %d of %d bytes, then %v", len(got), len(data), err)
		}
	})
}

// Node b leaves the cluster but keeps running. Its connection must stay open for as long as it carries data.
func TestActiveConnectionSurvivesPeerLeaving(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := start(c, "a"), start(c, "b")
		near, far := connect(t, a, b)
		must(t, b.Cluster.Leave(t.Context()))
		for range 20 {
			time.Sleep(5 * time.Second)
			wantTransfer(t, far, near)
		}
		within(t, 13*time.Second, func() { wantError(t, readError(near), cluster.ErrLeft) })
	})
}

// A tool may join as an observer with the same name as a member. A restart of that member must not close the tool's
// connections.
func TestObserverConnectionSurvivesRestartOfSameNamedMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		b, _ := start(c, "b"), start(c, "a")
		cfg := c.Config(parley.Config{Name: "tool", Cluster: cluster.Config{Observer: true}})
		cfg.Name = "a"
		tool, err := parley.Start(cfg)
		must(t, err)
		defer tool.Close()
		must(t, tool.Join(t.Context()))
		near, far := connect(t, tool, b)
		c.Kill("a")
		start(c, "a")
		time.Sleep(time.Minute)
		wantTransfer(t, far, near)
	})
}

func TestErrorReportsFailedLeaf(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		c.SetDialable("b", false)
		near, _ := connect(t, a, start(c, "b"))
		c.Cut("b")
		wantError(t, readError(near), cluster.ErrFailed, "connection lost")
	})
}

func TestDialSucceedsOnSaturatedLowBandwidthLink(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b := start(c, "a"), start(c, "b")
		serveEcho(t, b, "echo")
		c.SetLinks(parleytest.Link{Rate: 250_000, RoundTrip: 600 * time.Millisecond, Buffer: 2 * time.Second})
		sender, receiver := connect(t, a, b)
		var transfer sync.WaitGroup
		transfer.Go(func() { _, _ = sender.Write(make([]byte, 8<<20)) })
		transfer.Go(func() { _, _ = io.Copy(io.Discard, receiver) })
		defer transfer.Wait()
		defer receiver.Close()
		defer sender.Close()

		time.Sleep(2 * time.Minute) // lets the transfer fill the link's buffer
		conn := dial(t, a, "b", "echo")
		wantTransfer(t, conn, conn)
	})
}
