package sp

import (
	"context"
	"errors"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.nanomsg.org/mangos/v3"

	"github.com/parley-mesh/parley/internal/await"
)

// bufferedPipe is a transport's pipe that holds written messages, as a kernel does, and discards them when it closes.
type bufferedPipe struct {
	mangos.Pipe
	mangos.ProtocolPipe
	written chan *mangos.Message
	closed  chan struct{}
	closing sync.Once
}

func (*bufferedPipe) ID() uint32                    { return 1 }
func (*bufferedPipe) Address() string               { return "ipc://jobs" }
func (*bufferedPipe) GetOption(string) (any, error) { return nil, mangos.ErrBadOption }

func (p *bufferedPipe) Close() error {
	p.closing.Do(func() { close(p.closed) })
	return nil
}

func (p *bufferedPipe) RecvMsg() *mangos.Message {
	select {
	case m := <-p.written:
		return m
	case <-p.closed:
		return nil
	}
}

func TestPullerShutdownWithoutHalfClose(t *testing.T) {
	for name, c := range map[string]struct {
		messages int
		gap      time.Duration
		want     error
	}{
		"a backlog is handled":        {100, 0, nil},
		"a longer one is reported":    {5000, 0, ErrConnectionLost},
		"a steady sender has no loss": {5000, 20 * time.Millisecond, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var handled atomic.Int32
				p, err := NewPuller(func(context.Context, Inbound) {
					time.Sleep(time.Millisecond)
					handled.Add(1)
				}, Config{Logger: slog.New(slog.DiscardHandler)})
				if err != nil {
					t.Fatal(err)
				}
				peer := &bufferedPipe{written: make(chan *mangos.Message, c.messages), closed: make(chan struct{})}
				p.accept(newPipe(newForeignConn(peer), peerInfo{}, p.settings(p.cfg), func() {}))
				written := 0
				var writing sync.WaitGroup
				writing.Go(func() {
					for ; written < c.messages && !await.IsClosed(peer.closed); written++ {
						peer.written <- mangos.NewMessage(0)
						time.Sleep(c.gap)
					}
				})
				synctest.Wait()
				err = p.Shutdown(t.Context())
				writing.Wait()
				if !errors.Is(err, c.want) || err == nil && int(handled.Load()) != written {
					t.Errorf("got %v with %d of %d messages handled, want %v", err, handled.Load(), written, c.want)
				}
			})
		})
	}
}
