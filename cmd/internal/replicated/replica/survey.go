package replica

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/unicast"
)

// This file prevents two disjoint lists of servers from creating two outboxes.

const surveyBatch = 32

// findOtherOutbox asks the unlisted live members whether they host an outbox, or are about to create one. It records in
// suspects those that have not answered no. A suspect must answer even if it is later listed as failed, because it may
// only be partitioned.
func (s *Server) findOtherOutbox(suspects map[string]bool) problem {
	members := slices.DeleteFunc(s.cfg.Cluster.Members(), func(m cluster.Member) bool {
		mustRespond := m.Status == cluster.Alive || m.Status == cluster.Failed && suspects[m.Name]
		return !mustRespond || m.Leaf || slices.Contains(s.cfg.Servers, m.Name)
	})
	for batch := range slices.Chunk(members, surveyBatch) {
		found := make([]problem, len(batch))
		var polls sync.WaitGroup
		for i, m := range batch {
			polls.Go(func() { found[i] = s.askForOutbox(m.Name) })
		}
		polls.Wait()
		for i, m := range batch {
			suspects[m.Name] = found[i] != problem{}
		}
		if p := cmp.Or(found...); p != (problem{}) {
			return p
		}
	}
	return problem{}
}

func (s *Server) askForOutbox(name string) problem {
	r, err := s.poll(s.ctx, name, pollRequest{})
	switch {
	case r != nil:
		return problem{
			Text:   fmt.Sprintf("it does not create a second outbox, because %s is a server with --outbox-at %.400q", name, strings.Join(r.Servers, ",")),
			Remedy: "give all agents the same --outbox-at, which must include a server that has the jobs",
		}
	case err != nil && !isDeclined(err):
		return problem{
			Text:   fmt.Sprintf("it cannot create the outbox until the member %s confirms that it does not host one", name),
			Remedy: "make that node reachable; if it is gone for good, restart this agent",
		}
	}
	return problem{}
}

// SingleHost runs on the host of an unreplicated outbox, and answers the polls of replica servers.
type SingleHost struct {
	lastClaim atomic.Pointer[time.Time]
}

// AnswerPolls announces that the named node is a single host.
func (h *SingleHost) AnswerPolls(mail *unicast.Messenger, name string) error {
	return friend.Of(mail).Reserve(protocol.TopicReplica, func(_ context.Context, _ string, body []byte) ([]byte, error) {
		var req pollRequest
		if err := decodePoll(body, &req); err != nil {
			return nil, err
		}
		if req.Lineage.ID != "" {
			h.lastClaim.Store(new(time.Now()))
		}
		return json.Marshal(report{Version: pollVersion, Servers: []string{name}})
	})
}

// IsClaimed reports whether an existing replicated outbox currently expects this node to be one of its servers.
func (h *SingleHost) IsClaimed() bool {
	last := h.lastClaim.Load()
	return last != nil && time.Since(*last) < 5*time.Second
}
