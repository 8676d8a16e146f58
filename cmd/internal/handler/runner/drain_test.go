package runner

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/unicast"
)

// distantAgent receives each answer after 400 ms.
type distantAgent struct{ *testAgent }

func (a distantAgent) Answer(ctx context.Context, listenerID string, seq uint64, answer api.Answer) error {
	time.Sleep(400 * time.Millisecond)
	return a.testAgent.Answer(ctx, listenerID, seq, answer)
}

func TestCommandsKeepRunningUntilTheAgentSeesGraceExpire(t *testing.T) {
	for name, c := range map[string]struct {
		jobs []string
		want string
	}{
		"one begins":   {[]string{"9.8s", "1m"}, "1 message not handled (1 stopped while running)"},
		"one finishes": {[]string{"10.2s"}, "<nil>"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				a, f := newTestAgent(), new(farm)
				ctx, stop := context.WithCancelCause(t.Context())
				r := newRunner(Spec{Command: workers("v1", 1)}, Config{
					Grace: 10 * time.Second, Warn: a.log, Print: func(api.Message) error { return nil },
					Attached: func(string) {
						for _, job := range c.jobs {
							a.hub.Take(t.Context(), unicast.Message{Kind: codec.KindPush, From: "n2", Body: []byte(job)}, func(error) {})
						}
						stop(ErrDrain)
					},
				}, f.start)
				defer r.Close()
				err := r.Serve(ctx, distantAgent{a})
				if handled := f.handled(); len(handled) != 1 || !strings.Contains(fmt.Sprint(err), c.want) {
					t.Errorf("handled %v of %v with the error %v, want 1 job and %s", handled, c.jobs, err, c.want)
				}
			})
		})
	}
}
