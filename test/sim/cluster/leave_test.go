package cluster

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/tools/harness"
	"github.com/parley-mesh/parley/unicast"
)

// A node that shuts down its mailbox and then leaves lets open streams finish. A message sent during the shutdown is
// delivered to its next instance.
func TestGracefulLeaveLosesNoMessage(t *testing.T) {
	harness.Simulate(t, func(t *testing.T) {
		taken := make(chan string, 1)
		opts := harness.Options{
			Unicast: unicast.Config{RestartWait: testwait.Limit},
			Mail: func(node string) unicast.Handler {
				mux := unicast.NewMux()
				err := errors.Join(mux.Route("*", harness.Echo), mux.RouteStream("take", unicast.StreamHandlerFunc(
					func(ctx context.Context, s *unicast.Stream) error {
						all, err := io.ReadAll(s.Reader(ctx))
						if len(all) > 0 { // the other streams only probe
							taken <- string(all)
						}
						return err
					})))
				if err != nil {
					t.Error(err)
				}
				return mux
			},
		}
		nodes := harness.Start(t, 2, opts)
		one, two := nodes[0], nodes[1]
		s, err := one.Mail.Stream(within(t), two.Name, "take")
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close()
		if err := s.Send(within(t), []byte("begun, ")); err != nil {
			t.Fatal(err)
		}
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			two.Leave()
		}()
		testwait.For(t, "node2 rejects new streams", func() bool {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second) // without a deadline, Stream waits for the next instance
			defer cancel()
			late, err := one.Mail.Stream(ctx, two.Name, "take")
			if late != nil {
				late.Reset("")
			}
			return errors.Is(err, unicast.ErrClosing) || errors.Is(err, cluster.ErrNoService) || errors.Is(err, cluster.ErrLeft)
		})
		sent := make(chan error, 1)
		go func() { sent <- one.Mail.Send(within(t), two.Name, "late", nil) }()
		if err := s.Send(within(t), []byte("and ended")); err != nil {
			t.Error(err)
		}
		if err := s.CloseWrite(within(t)); err != nil {
			t.Error(err)
		}
		if got := <-taken; got != "begun, and ended" {
			t.Errorf("node2 read %q, want the whole stream", got)
		}
		<-ended
		two.Add(two.Name, opts)
		if err := <-sent; err != nil {
			t.Error(err)
		}
	})
}
