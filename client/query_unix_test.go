//go:build unix

package client_test

import (
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/client"
)

func TestQueryReportsEveryNodeIfTheAgentFreezes(t *testing.T) {
	a, c, _ := startFleet(t, echo, echo, echo)
	defer a.Signal(syscall.SIGCONT)
	freezeOnce := sync.OnceFunc(func() {
		a.Signal(syscall.SIGSTOP)
		must(syscall.Wait4(a.PID(), new(syscall.WaitStatus), syscall.WUNTRACED, nil)) // the signal takes effect asynchronously
	})
	query := c.RequestAll(t.Context(), "@role=web", "t", nil, client.Parallel(1), client.NodeTimeout(3*time.Second))
	_, errs := collect(t, query, "web1 web2 web3", freezeOnce)
	wantError(t, errs["web2"], client.ErrUnknownOutcome, client.ErrNoAgent)
	wantError(t, errs["web3"], client.ErrNotDelivered, client.ErrSkipped, client.ErrNoAgent)
}
