package sim

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/simnet"
	"github.com/parley-mesh/parley/internal/underlay"
	"github.com/parley-mesh/parley/test/history"
	"github.com/parley-mesh/parley/unicast"
)

const serviceRep = unicast.ServiceRep

// node is one life of a node: a process with its gossip, its mailbox, and those who send
// from it.
type node struct {
	w       *world
	slot    int
	name    string
	process *simnet.Process
	gossip  *cluster.Node
	mail    *unicast.Messenger
	record  *history.Node

	ctx  context.Context // of those who send
	stop context.CancelFunc
	wg   sync.WaitGroup
}

func (n *node) instance() uint64 { return n.gossip.Instance() }

// startNode starts a node as a program does: gossip, mailbox, and then the others are
// looked for.
func startNode(w *world, slot int) (*node, error) {
	n := &node{w: w, slot: slot, name: w.slots[slot].name, process: w.net.Start(w.address(slot))}
	log := w.log.With("life", w.slots[slot].moves)
	cfg := cluster.Config{
		Name: n.name, Bind: fmt.Sprintf("%v:%d", w.address(slot), gossipPort), RetryJoin: w.seeds(), Logger: log,
	}
	if w.seed%2 == 1 {
		cfg.Key = []byte("0123456789abcdef")
	}
	underlay.Cluster(&cfg, n.process)
	var err error
	if n.gossip, err = cluster.Start(cfg); err != nil {
		return nil, err
	}
	n.record = w.h.Node(n.name, n.instance())
	n.ctx, n.stop = context.WithCancel(context.Background())
	n.wg.Go(n.look)
	mail := unicast.Config{Logger: log}
	underlay.Unicast(&mail, n.process)
	if n.mail, err = unicast.Listen(n.gossip, unicast.HandlerFunc(n.handle), mail); err != nil {
		n.stop()
		_ = n.gossip.Close()
		return nil, err
	}
	n.load()
	return n, nil
}

// look tells the history whom the node lists. It asks every now and then, beside what
// the events say, since the promise is about the list.
func (n *node) look() {
	news := make(chan struct{}, 1)
	n.wg.Go(func() {
		for range n.gossip.Events(n.ctx) {
			select {
			case news <- struct{}{}:
			default:
			}
		}
	})
	now := time.NewTicker(time.Second)
	defer now.Stop()
	for last := []string(nil); ; {
		names := slices.AppendSeq([]string{n.name}, maps.Keys(n.gossip.Recipients("")))
		slices.Sort(names)
		if !slices.Equal(names, last) && !n.process.Killed() {
			n.record.Sees(names...)
			last = names
		}
		select {
		case <-news:
			_ = rest(n.ctx, time.Duration(nodes/16)*20*time.Millisecond) // in a large cluster, many events come together
		case <-now.C:
		case <-n.ctx.Done():
			return
		}
	}
}

// kill ends the process without a word.
func (n *node) kill() {
	n.record.Down()
	n.process.Kill()
	n.stop()
	_ = n.mail.Close()
	_ = n.gossip.Close()
	n.wg.Wait()
}

// leave ends the node in good order.
func (n *node) leave() {
	n.stop()
	ctx, cancel := within(patience)
	defer cancel()
	begun := time.Now()
	err := n.mail.Shutdown(ctx)
	n.record.Shutdown(begun, err)
	if err != nil {
		n.w.note("%s shut down after %v: %v", n.name, time.Since(begun), err)
	}
	n.record.Down()
	ctx, cancel = within(patience)
	defer cancel()
	if err := n.gossip.Leave(ctx); err != nil {
		n.w.wrong("%s cannot leave: %v", n.name, err)
	}
	n.process.Kill()
	_ = n.mail.Close()
	n.wg.Wait()
}

// handle takes a message. What is to be done with it follows from its number.
func (n *node) handle(ctx context.Context, in unicast.Message) (reply []byte, err error) {
	if n.process.Killed() { // there is nobody who could
		<-ctx.Done()
		return nil, context.Cause(ctx)
	}
	m, h, ok := n.record.Handle(slices.Clone(in.Body))
	if !ok {
		return nil, errors.New("that is no message")
	}
	defer func() {
		if !n.process.Killed() {
			h.Done(err)
		}
	}()
	rnd := rand.New(rand.NewPCG(n.w.seed^uint64(m.Sender), m.Seq))
	switch c := rnd.IntN(100); {
	case c < 10:
		err = rest(ctx, upTo(rnd, 200*time.Millisecond))
	case c < 13:
		err = rest(ctx, upTo(rnd, 3*time.Second))
	case c < 16:
		err = errors.New("no")
	}
	if err != nil {
		return nil, err
	}
	return m.Reply(n.name, rnd.IntN(300)).Append(nil), nil
}

func upTo(rnd *rand.Rand, d time.Duration) time.Duration { return time.Duration(rnd.Int64N(int64(d))) }

// rest waits, and returns why it did not.
func rest(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-t.C:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}
