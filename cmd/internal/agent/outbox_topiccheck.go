package agent

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/limit/lru"
)

// A topic check asks the members of a group whether any of them listens to a topic. Its only purpose is a warning, so
// it runs in the background while the job is being stored.
const (
	maxTopicChecks    = 64 // limit on concurrent checks; further jobs get no warning
	maxCheckedMembers = 16 // larger groups are not checked
	topicCheckTimeout = 10 * time.Second
	topicCheckValid   = time.Second // how long a result is reused

	// topicCheckGrace is how long, from the start of a check, a job's acknowledgment may wait for the result. The wait
	// lets even the first job with a misspelled topic get a warning. Jobs do not wait if their topic had a listener at
	// the last check.
	topicCheckGrace = 50 * time.Millisecond
)

type groupTopic struct{ group, topic string }

// topicChecks runs topic checks and caches their results. Set query before use.
type topicChecks struct {
	query func(groupTopic) *hub.NoListenerError

	tasks   sync.WaitGroup
	mu      sync.Mutex
	latest  lru.Map[groupTopic, *topicCheck]
	running int
	closed  bool
}

type topicCheck struct {
	graceEnd time.Time
	previous *hub.NoListenerError // the result of the previous check, if recent
	done     chan struct{}

	// These fields are set before done is closed, with topicChecks.mu held.
	finished time.Time
	missing  *hub.NoListenerError
}

// start returns a running or recent check, or nil if none can be started.
func (t *topicChecks) start(key groupTopic) *topicCheck {
	t.mu.Lock()
	defer t.mu.Unlock()
	last, known := t.latest.Get(key, maxRoutes)
	if known && (last.finished.IsZero() || time.Since(last.finished) < topicCheckValid) {
		return last
	}
	if t.closed || t.running == maxTopicChecks {
		return nil
	}
	check := &topicCheck{done: make(chan struct{})}
	if !known || last.missing != nil {
		check.graceEnd = time.Now().Add(topicCheckGrace)
	}
	if known && time.Since(last.finished) < topicCheckTimeout {
		check.previous = last.missing
	}
	t.latest.Put(key, check, maxRoutes)
	t.running++
	t.tasks.Go(func() {
		missing := t.query(key)
		t.mu.Lock()
		defer t.mu.Unlock()
		t.running--
		check.finished, check.missing = time.Now(), missing
		close(check.done)
	})
	return check
}

func (t *topicChecks) close() {
	t.mu.Lock()
	t.closed = true
	t.mu.Unlock()
	t.tasks.Wait()
}

// result returns an error if the topic is known to have no listener. c may be nil.
func (c *topicCheck) result(ctx context.Context) *hub.NoListenerError {
	if c == nil {
		return nil
	}
	if grace := time.Until(c.graceEnd); grace > 0 {
		select {
		case <-c.done:
		case <-time.After(grace):
		case <-ctx.Done():
		}
	}
	select {
	case <-c.done:
		return c.missing
	default:
		return c.previous
	}
}

func (a *Agent) queryGroup(key groupTopic) (missing *hub.NoListenerError) {
	ctx, cancel := context.WithTimeout(a.ctx, topicCheckTimeout)
	defer cancel()
	a.awaitTarget(ctx, key.group)
	members, err := a.Cluster.GroupMembers(key.group)
	if errors.Is(err, cluster.ErrNotFetched) {
		a.fetchServices(ctx, key.group)
		members, err = a.Cluster.GroupMembers(key.group)
	}
	if len(members) > maxCheckedMembers || lacksHome(err) {
		return nil
	}
	for _, member := range members {
		missing = a.queryListener(ctx, api.KindOutbox, api.SendOptions{Node: member, Topic: key.topic})
		if missing == nil {
			break
		}
	}
	return missing
}
