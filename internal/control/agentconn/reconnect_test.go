package agentconn

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
)

func TestWaitRepeatsOnlyUndeliveredMessages(t *testing.T) {
	away := api.NewFault(api.CodeUnreachable, api.NotDelivered, "stopping", nil)
	for _, last := range []error{
		nil,
		api.NewFault(api.CodeUnreachable, api.Unknown, "went away", nil),
		api.NewFault(api.CodeRefused, api.NotDelivered, "rejected", nil),
		away,
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			tries := 0
			err := retryWhileUnreachable(ctx, func() error {
				if tries++; tries < 3 {
					return away
				}
				return last
			})
			if !errors.Is(err, last) || (tries > 3) != (last == away) {
				t.Errorf("with %v: got %v after %d tries, want retries only while unreachable", last, err, tries)
			}
		})
	}
}
