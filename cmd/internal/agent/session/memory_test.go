package session_test

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/session"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
	"github.com/parley-mesh/parley/internal/limit/budget"
)

const nodeMemory = 8 << 20

// shareMemory returns a node's budget and a function that opens sessions charged to it. The test fails unless the
// sessions release all memory.
func shareMemory(t *testing.T, deliver deliverFunc) (node *budget.Budget, connect func() *peer) {
	node = budget.New(nodeMemory)
	memory := session.NewMemory(node)
	t.Cleanup(func() {
		if node.Used() != 0 {
			t.Errorf("the closed sessions hold %d bytes, want 0", node.Used())
		}
	})
	return node, func() *peer {
		p, _ := serveFakeWith(t, hello, deliver, func(c *session.Config) { c.Memory, c.Window = memory, nodeMemory })
		return p
	}
}

func TestFrozenClientsLoseTheirRepliesToOneThatReads(t *testing.T) {
	const requests, size = 50, 32 << 10
	synctest.Test(t, func(t *testing.T) {
		node, connect := shareMemory(t, func(context.Context, api.Delivery) (api.Result, error) {
			time.Sleep(time.Second)
			return api.Result{Reply: make([]byte, size)}, nil
		})
		var clients []*peer
		for range 10 {
			p := connect()
			for ref := range uint64(requests) {
				p.call(ref, api.KindRequest, "n", "t", nil)
			}
			time.Sleep(2 * time.Second)
			clients = append(clients, p)
		}
		if used := node.Used(); used < requests*size || used > nodeMemory/2 {
			t.Errorf("the sessions hold %d bytes, want %d to %d", used, requests*size, nodeMemory/2)
		}
		if got := clients[9].countReplies(requests); got != requests {
			t.Errorf("the latest client got %d replies, want %d", got, requests)
		}
		if got := clients[0].countReplies(requests); got == requests {
			t.Error("the first client has kept all its replies")
		}
	})
}

// countReplies reads the responses to the given number of requests and counts the replies. Any other response must be
// the fault for a dropped reply.
func (p *peer) countReplies(requests int) (replies int) {
	p.t.Helper()
	answered := make(map[frame.Ref]bool)
	for range requests {
		f := p.expect(frame.TypeResult, frame.TypeFault)
		if answered[f.Ref] || f.Error != nil && (f.Error.Code != api.CodeBusy || f.Error.Outcome != api.Unknown) {
			p.t.Fatalf("got %s, want one reply or busy fault per request", f.Append(nil))
		}
		answered[f.Ref] = true
		if f.Error == nil {
			replies++
		}
	}
	return replies
}

func TestBodiesOfAllSessionsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		release := make(chan struct{})
		defer close(release)
		_, connect := shareMemory(t, stuckAt("slow", release))
		var taken int64
		for range 8 {
			p := connect()
			defer p.conn.Close()
			taken += p.flood(`{"type":"push","node":"slow","size":10000}` + "\n" + strings.Repeat("x", 10000))
		}
		if taken > nodeMemory/2 {
			t.Errorf("the sessions read %d bytes, want at most half of the budget", taken)
		}

		p := connect()
		p.call(1, api.KindSend, "slow", "t", []byte("small"))
		p.call(2, api.KindSend, "quick", "t", make([]byte, api.MaxMessage))
		p.expect(frame.TypeResult)
		p.call(3, api.KindSend, "slow", "t", make([]byte, api.MaxMessage))
		p.call(4, api.KindSend, "slow", "t", make([]byte, api.MaxMessage))
		p.expectFault(api.CodeBusy, api.NotDelivered)
	})
}
