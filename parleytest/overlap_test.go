package parleytest_test

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley"
	"github.com/parley-mesh/parley/outbox"
	"github.com/parley-mesh/parley/parleytest"
	"github.com/parley-mesh/parley/sp"
)

// Simulated time does not advance while a goroutine waits for a sync.Mutex or a sync.Once. The tests in this file
// therefore hang if Parley holds one of those while it waits for a timer, the network or a handler.

// together runs the calls at the same simulated instant, and waits for them.
func together(calls ...func() error) {
	var running sync.WaitGroup
	for _, call := range calls {
		running.Go(func() { _ = call() }) // errors are ignored, because another call may already have closed the component
	}
	running.Wait()
}

func TestKillDuringShutdown(t *testing.T) {
	// The delays land in different phases of the shutdown: each update of the node's gossip record takes a nanosecond
	// of simulated time, and announcing the departure takes milliseconds.
	for _, delay := range []time.Duration{0, 1, 2, 3, time.Millisecond, 100 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			c := parleytest.New(t)
			c.Start(parley.Config{Name: "a"})
			b := c.Start(parley.Config{Name: "b", Handler: parley.NewMux()})
			go b.Shutdown(context.Background())
			synctest.Wait()
			time.Sleep(delay)
			c.Kill("b")
		})
	}
}

// Run starts a graceful shutdown while Kill closes the node, so both stop the node's components concurrently.
func TestKillDuringRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		c.Start(parley.Config{Name: "a"})
		b := c.Start(parley.Config{Name: "b", Handler: parley.NewMux()})
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		go b.Run(ctx, nil)
		synctest.Wait()
		stop()
		c.Kill("b")
	})
}

func TestConcurrentMessengerShutdownAndClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		c.Start(parley.Config{Name: "a"})
		b := c.Start(parley.Config{Name: "b", Handler: parley.NewMux()})
		shutdown := func() error { return b.Mail.Shutdown(t.Context()) }
		together(shutdown, shutdown, b.Mail.Close)
	})
}

func TestInboxClosesTwiceDuringAHandler(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		begun := make(chan struct{})
		mux := parley.NewMux()
		parley.Receive(mux, "job", func(ctx context.Context, _ parley.Message, _ int) error {
			close(begun)
			<-ctx.Done()
			time.Sleep(time.Second)
			return nil
		})
		a := c.Start(parley.Config{Name: "a", DataDir: t.TempDir()})
		b := c.Start(parley.Config{Name: "b", DataDir: t.TempDir(), Handler: mux})
		if _, err := a.Outbox.Put(t.Context(), "b", "job", []byte("1"), outbox.Options{}); err != nil {
			t.Fatal(err)
		}
		<-begun
		together(b.Inbox.Close, b.Inbox.Close, a.Outbox.Close, a.Outbox.Close)
	})
}

func TestConcurrentSocketOffersAndCloses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := parleytest.New(t)
		c.Start(parley.Config{Name: "a"})
		b := c.Start(parley.Config{Name: "b"})
		socket, err := sp.NewPublisher(c.SP("b", sp.Config{}))
		if err != nil {
			t.Fatal(err)
		}
		offer := func(name string) func() error {
			return func() error {
				_, err := socket.Offer(b.Cluster, name)
				if err != nil {
					t.Error(err)
				}
				return err
			}
		}
		together(offer("prices"), offer("news"))
		together(socket.Close, socket.Close, func() error { return socket.Shutdown(t.Context()) })
	})
}
