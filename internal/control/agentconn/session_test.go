package agentconn

import (
	"bufio"
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

func TestListenerWithASlowOutputSendsHeartbeats(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ours, agent := net.Pipe()
		defer agent.Close()
		s := &session{conn: ours, in: ours, wake: make(chan struct{}, 1), written: make(chan struct{})}
		go s.write()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		a := &attachment{session: s}
		go a.run(ctx, func(api.ListenerEvent) bool {
			<-ctx.Done()
			return false
		})
		in := bufio.NewReader(agent)
		for range 10 {
			agent.SetReadDeadline(time.Now().Add(3 * time.Second))
			if line, err := in.ReadString('\n'); line != "\n" {
				t.Fatalf("got %q, %v; want a heartbeat", line, err)
			}
		}
	})
}
