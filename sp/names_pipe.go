package sp

import (
	"context"
	"sync"
	"time"

	"go.nanomsg.org/mangos/v3"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/sp/internal/queue"
)

// handTime is for what mangos is in the middle of: a message on its way to a pipe that
// was just taken from its protocol, or a pipe on its way to that.
const handTime = 100 * time.Millisecond

// namedPipe is a connection to a provider of a name.
type namedPipe struct {
	mangosPipe

	dropped chan struct{} // the provider is gone
	closing sync.Once
	closed  chan struct{} // by mangos' core
	adding  sync.Once
	added   chan struct{} // its protocol has it, or it is closed
}

func newNamedPipe(p *pipe) *namedPipe {
	return &namedPipe{
		mangosPipe: mangosPipe{p},
		dropped:    make(chan struct{}), closed: make(chan struct{}), added: make(chan struct{}),
	}
}

func (p *namedPipe) Recv() (*mangos.Message, error) {
	p.markAttached()
	return p.mangosPipe.Recv()
}

func (p *namedPipe) markAttached() { p.adding.Do(func() { close(p.added) }) }

// Close is called by mangos' core, which sends on the pipe until Close returns. So drop does the slow
// part for a dropped pipe.
func (p *namedPipe) Close() error {
	p.markAttached()
	if !await.IsClosed(p.dropped) {
		_ = p.mangosPipe.Close()
	}
	p.closing.Do(func() { close(p.closed) })
	return nil
}

// drop has mangos' core close the pipe, by an end of what there is to receive. What was
// sent is written, if the peer takes it.
func (p *namedPipe) drop(ctx context.Context) {
	_ = p.fail(errNoProvider)
	close(p.dropped)
	p.in.Interrupt()
	queue.Wait(ctx, p.closed, lingerTime) // longer, and its protocol does not receive now
	queue.Wait(ctx, nil, handTime)
	_ = p.mangosPipe.Close()
}

// awaitAttached waits until the protocol of a socket that is being closed has the pipe: mangos'
// core deadlocks when it closes one that it is just adding.
func (p *namedPipe) awaitAttached() { queue.Wait(context.Background(), p.added, handTime) }

func (p *namedPipe) GetOption(name string) (any, error) {
	if name == OptionNode {
		return p.peer.node, nil
	}
	return p.mangosPipe.GetOption(name)
}
