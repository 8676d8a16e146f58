package files

import (
	"context"
	"errors"
	"sync"

	"github.com/parley-mesh/parley/internal/control/api"
)

const fanout = 4

type GroupResult struct {
	Copied    map[string]Done
	Failed    map[string]api.Failure
	Unreached map[string]api.Failure // no transfer was attempted; see api.Missed
}

// SendToGroup sends the file to each member of a group. An error means that no transfer was tried.
func (s *Sender) SendToGroup(ctx context.Context, group string) (GroupResult, error) {
	lookup, cancel := context.WithTimeout(ctx, s.Timeout)
	members, err := s.Agent.Recipients(lookup, api.SendOptions{Node: group, Topic: Topic, Wait: s.Wait})
	cancel()
	if err != nil {
		return GroupResult{}, err
	}
	all := GroupResult{Copied: make(map[string]Done), Failed: make(map[string]api.Failure), Unreached: members.Unreached}
	var (
		mu        sync.Mutex
		transfers sync.WaitGroup
	)
	slots := make(chan struct{}, fanout)
	for _, member := range members.Alive {
		slots <- struct{}{}
		transfers.Go(func() {
			defer func() { <-slots }()
			r, err := s.send(ctx, member, len(members.Alive))
			mu.Lock()
			defer mu.Unlock()
			if err != nil {
				all.Failed[member] = r.Failure(err)
				return
			}
			all.Copied[member] = r.Done
		})
	}
	transfers.Wait()
	return all, nil
}

func (r Result) Failure(err error) api.Failure {
	f := api.Failure{Outcome: api.NotDelivered, Error: err.Error()}
	if r.Started {
		f.Outcome = api.Unknown
	}
	if fault, ok := errors.AsType[*api.Fault](err); ok {
		f.Code = fault.Code
	}
	return f
}
