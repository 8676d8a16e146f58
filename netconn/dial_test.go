package netconn_test

import (
	"context"
	"errors"
	"net"
	"testing"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/netconn"
	"github.com/parley-mesh/parley/parleytest"
)

// wantRefused checks that a dial fails within 50 ms with a *DialError that matches want and contains the texts.
func wantRefused(t *testing.T, from *parley.Node, target, listener string, want error, texts ...string) {
	t.Helper()
	var conn net.Conn
	var err error
	within(t, 50*time.Millisecond, func() { conn, err = from.Dial(t.Context(), target, listener) })
	wantError(t, err, want, append(texts, "dial "+listener+" of "+target)...)
	if _, ok := errors.AsType[*netconn.DialError](err); !ok || conn != nil {
		t.Errorf("got connection %v and an error of type %T, want nil and a *netconn.DialError", conn, err)
	}
}

func TestRefusalsAreQuickAndClear(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b, _ := start(c, "a"), start(c, "billing"), start(c, "m")
		wantRefused(t, a, "billing", "http", netconn.ErrNoListener, `call Listen("http") on that node`)
		listen(t, b, "raft")
		listen(t, b, "grpc")
		wantRefused(t, a, "billing", "http", netconn.ErrNoListener, "it has grpc, raft")
		wantRefused(t, a, "biling", "grpc", cluster.ErrUnknownNode, "did you mean billing?")
		wantRefused(t, a, "@api", "grpc", cluster.ErrEmptyGroup)
		wantRefused(t, a, "billing", "no good", nil, "listener name")
		wantRefused(t, a, "billing:80", "grpc", nil, "node name")

		b.Net.StopListening()
		wantRefused(t, a, "billing", "grpc", netconn.ErrClosing)
		b.Net.Close()
		wantRefused(t, a, "billing", "grpc", netconn.ErrUnsupported)
		c.Kill("billing")
		wantRefused(t, a, "billing", "grpc", nil, "connection refused")
		c.Converge()
		wantRefused(t, a, "billing", "grpc", cluster.ErrFailed)
		if s := b.Net.Stats(); s.Refused != (netconn.Refused{NoListener: 2, Closing: 1}) {
			t.Errorf("got %+v, want 2 refusals for no listener and 1 for closing", s)
		}
	})
}

func TestFullBacklog(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		b := c.Start(parley.Config{Name: "b", Net: netconn.Config{Backlog: 2}})
		ln := listen(t, b, "slow")
		first, second := dial(t, a, "b", "slow"), dial(t, a, "b", "slow")
		wantRefused(t, a, "b", "slow", netconn.ErrBusy, "2 connections waiting for Accept")
		accepted, err := ln.Accept()
		must(t, err)
		dial(t, a, "b", "slow")

		must(t, ln.Close())
		_, err = ln.Accept()
		wantError(t, err, net.ErrClosed)
		wantError(t, readError(second), nil)
		wantTransfer(t, first, accepted)
		if s := b.Net.Stats(); s.Incoming != 1 || s.Accepted != 3 || s.Listeners != 0 {
			t.Errorf("got %+v, want 1 incoming connection, 3 accepted and no listeners", s)
		}
	})
}

func TestOneNodeCannotTakeAllConnections(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		b := c.Start(parley.Config{Name: "b", Net: netconn.Config{MaxAccepted: 4}})
		serveEcho(t, b, "echo")
		var conn net.Conn
		for _, name := range []string{"n1", "n2", "n3"} {
			node := start(c, name)
			conn = dial(t, node, "b", "echo")
			wantRefused(t, node, "b", "echo", netconn.ErrBusy, "connections from "+name)
		}
		dial(t, start(c, "n4"), "b", "echo")
		last := start(c, "n5")
		wantRefused(t, last, "b", "echo", netconn.ErrBusy, "MaxAccepted of 4 connections")
		conn.Close()
		time.Sleep(time.Second)
		dial(t, last, "b", "echo")
	})
}

func TestListenErrors(t *testing.T) {
	simulateSecured(t, func(t *testing.T, c *parleytest.Cluster) {
		a := start(c, "a")
		first := listen(t, a, "http")
		_, err := a.Listen("http")
		wantError(t, err, netconn.ErrInUse, `listen "http"`)
		_, err = a.Listen(":8080")
		wantError(t, err, nil, "listener name")
		first.Close()
		listen(t, a, "http")
		first.Close() // a second Close must not affect the new listener with the same name
		if s := a.Net.Stats(); s.Listeners != 1 {
			t.Errorf("got %+v, want 1 listener", s)
		}
		_, err = parley.Start(c.Config(parley.Config{Name: "b", Net: netconn.Config{Backlog: -1}}))
		wantError(t, err, nil, "connections", "Backlog is -1")
	})
}

func TestContextBoundsOnlyTheDial(t *testing.T) {
	simulate(t, func(t *testing.T, c *parleytest.Cluster) {
		a, b, _ := start(c, "a"), start(c, "b"), start(c, "m")
		serveEcho(t, b, "echo")
		ctx, cancel := context.WithCancel(t.Context())
		conn, err := a.Dial(ctx, "b", "echo")
		must(t, err)
		cancel()
		wantTransfer(t, conn, conn)

		c.Cut("b")
		ctx, cancel = context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		within(t, 2*time.Second, func() { _, err = a.Dial(ctx, "b", "echo") })
		wantError(t, err, context.DeadlineExceeded)
	})
}
