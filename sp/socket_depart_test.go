package sp

import (
	"context"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/testutil/conntest"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/sp/internal/wire"
)

// A second interrupt must not shorten the peer's grace period. It can occur if Shutdown is called twice or a
// connection arrives as Shutdown starts.
func TestPullerInterruptedTwice(t *testing.T) {
	handled := make(chan string, 1)
	pull, err := ListenPuller("tcp://127.0.0.1:0", func(_ context.Context, in Inbound) {
		handled <- string(in.Body)
	}, Config{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	defer pull.Close()
	c, err := net.Dial("tcp", strings.TrimPrefix(pull.URL(), "tcp://"))
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	g := wire.Header(wire.Push.Self)
	if _, err := c.Write(g[:]); err != nil {
		t.Fatal(err)
	}
	if _, err := io.ReadFull(c, g[:]); err != nil {
		t.Fatal(err)
	}
	var l *link
	testwait.For(t, "it is connected", func() bool {
		for _, l = range pull.snapshot() {
		}
		return l != nil
	})
	down := make(chan error, 1)
	go func() { down <- pull.Shutdown(context.Background()) }()
	if _, err := c.Read(g[:]); err != io.EOF { // the Puller has half-closed
		t.Fatal(err)
	}
	l.in.Interrupt()
	testwait.For(t, "the reader has seen it", func() bool { return !private[atomic.Bool](l.in, "interrupted").Load() || await.IsClosed(l.done) })
	if _, err := c.Write(conntest.Frame([]byte("last"))); err != nil {
		t.Error(err)
	}
	_ = c.Close()
	if err := <-down; err != nil {
		t.Error(err)
	}
	select {
	case <-handled:
	default:
		t.Error("the last message was not handled")
	}
}
