package main

import (
	"context"
	"encoding/json"
	"errors"
	"os"
	"os/exec"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/parley-mesh/parley/bench/internal/profile"
	"github.com/parley-mesh/parley/bench/internal/rig"
)

// The first argument of a child process is its role, and the second is its job as JSON.
const replicasRole, callersRole = "replicas", "callers"

// A job specifies the work of a child process.
type job struct {
	System, Service string
	Dir, IP         string // see setup

	// The remaining fields are only for callers.
	Addr     string // of the replicas
	Load     float64
	Duration time.Duration
	Seed     uint64
	Round    int
}

func (j job) command(role string) *exec.Cmd {
	cmd := exec.Command(rig.Must(os.Executable()), role, string(rig.Must(json.Marshal(j))))
	cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	return cmd
}

// runIfChild does a job and exits if args are those of a child process, and otherwise returns.
func runIfChild(args []string) {
	if len(args) != 2 || args[0] != replicasRole && args[0] != callersRole {
		return
	}
	var j job
	rig.Check(json.Unmarshal([]byte(args[1]), &j))
	sys := rig.Choose(allSystems, j.System)[0]
	at := setup{rig.Choose(append(bottlenecks, limitedGroup), j.Service)[0], j.Dir, j.IP}
	stopProfile := profile.Start()
	if args[0] == replicasRole {
		rig.Serve(sys.serve(at), stopProfile)
	}
	rig.Check(json.NewEncoder(os.Stdout).Encode(j.offerLoad(sys, at)))
	stopProfile()
	os.Exit(0)
}

// offerLoad connects the service's callers and measures one round, in which the callers take turns.
// It leaves the connections open, and does not wait for the backlog to drain.
func (j job) offerLoad(sys system, at setup) result {
	calls := make([]callFunc, at.callers)
	for i := range calls {
		calls[i], _ = sys.connectToAll(at, callerName(i), j.Addr)
	}
	var turn atomic.Int64
	inTurn := func(ctx context.Context, body []byte) ([]byte, error) {
		return calls[int(turn.Add(1))%len(calls)](ctx, body)
	}
	sched := at.newSchedule(j.Load, j.Duration, j.Seed, j.Round)
	return result{}.withRound(at.service, at.offer(sched, abandonAfter(sched.to+at.deadline, inTurn)), j.Duration)
}

// abandonAfter returns a callFunc that stops waiting for call once d has passed. A NATS request that is blocked on a
// full socket ignores its context, and would keep the process running long after the measurement.
func abandonAfter(d time.Duration, call callFunc) callFunc {
	abandon := make(chan struct{})
	time.AfterFunc(d, func() { close(abandon) })
	return func(ctx context.Context, body []byte) ([]byte, error) {
		var reply []byte
		returned := make(chan error, 1)
		go func() {
			var err error
			reply, err = call(ctx, body)
			returned <- err
		}()
		select {
		case err := <-returned:
			return reply, err
		case <-abandon:
			return nil, errors.New("the call was abandoned")
		}
	}
}
