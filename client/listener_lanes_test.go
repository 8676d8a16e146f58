package client_test

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"

	"github.com/parley-mesh/parley/client"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestPushesKeepTheirOrderAcrossAClose(t *testing.T) {
	const pushes, blocked = 400, 300
	_, c := startNode(t)
	ctx, start, reached := t.Context(), make(chan struct{}), make(chan struct{})
	handled := make(chan int, 2*pushes)
	var running atomic.Int32
	handle := func(ctx context.Context, m client.Message) ([]byte, error) {
		if m.Kind != "push" {
			return nil, nil
		}
		if running.Add(1) > 1 {
			t.Errorf("push %s started while another was running", m.Body)
		}
		defer running.Add(-1)
		<-start
		n := must(strconv.Atoi(string(m.Body)))
		handled <- n
		if n == blocked {
			close(reached)
			<-ctx.Done()
		}
		return nil, nil
	}
	l := must(c.Listen(ctx, "t", handle, client.Slots(2)))
	for i := range pushes {
		check(c.Push(ctx, "a", "t", []byte(strconv.Itoa(i))))
	}
	close(start)
	testwait.Receive(t, "the handler blocks", reached)
	must(c.Request(ctx, "a", "t", nil)) // passes the window, in the second slot
	_ = l.Close()
	must(c.Listen(ctx, "t", handle, client.Slots(2)))
	for want := range pushes {
		if got := testwait.Receive(t, "a push is handled", handled); got != want {
			t.Fatalf("got push %d, want %d", got, want)
		}
	}
}
