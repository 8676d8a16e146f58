package inbox

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/internal/wiring"
	"github.com/parley-mesh/parley/unicast"
)

var (
	errReserved     = fmt.Errorf("%w: another job is running alone after a crash", unicast.ErrBusy)
	errStillRunning = errors.New("the handler is still running an earlier attempt of the job")
)

// localJobs tracks the group jobs whose handlers are running in this process. It is the Isolator of a node that runs
// its own handlers.
type localJobs struct {
	mu          sync.Mutex
	running     map[string]*run // by protocol.JobLineage
	reservedFor string          // the ID of the only job that may start, or empty
}

var _ wiring.Isolator = (*localJobs)(nil)

// add registers a job whose handler is about to start. If it succeeds, the caller must call remove.
func (l *localJobs) add(id string, r *run) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	lineage := protocol.JobLineage(id)
	switch {
	case l.running[lineage] != nil:
		return errStillRunning
	case l.reservedFor != "" && l.reservedFor != id:
		return errReserved
	}
	l.running[lineage] = r
	return nil
}

func (l *localJobs) remove(id string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.running, protocol.JobLineage(id))
}

func (l *localJobs) isIdle() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.running) == 0
}

func (l *localJobs) Isolate(ctx context.Context, id, _, _ string) (release func(), err error) {
	others, err := l.reserve(id)
	if err != nil {
		return nil, err
	}
	for _, r := range others {
		select {
		case <-r.ctx.Done(): // the handler has returned or timed out; in the latter case it may never return
		case <-ctx.Done():
			l.release()
			return nil, context.Cause(ctx)
		}
	}
	return l.release, nil
}

func (l *localJobs) reserve(id string) (others []*run, err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case l.running[protocol.JobLineage(id)] != nil:
		return nil, errStillRunning
	case l.reservedFor != "":
		return nil, errReserved
	}
	l.reservedFor = id
	return slices.Collect(maps.Values(l.running)), nil
}

func (l *localJobs) release() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.reservedFor = ""
}

func (l *localJobs) IsReserved(_, _ string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.reservedFor != ""
}
