package replica

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/cmd/internal/replicated/raftstore"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/friend"
	"github.com/parley-mesh/parley/internal/protocol"
	"github.com/parley-mesh/parley/unicast"
)

const (
	pollInterval = 250 * time.Millisecond
	maxPollBytes = 64 << 10

	// pollVersion is the format version of requests and reports. Increase it only if older servers would misread them.
	// Adding a field is safe, because unknown fields are ignored.
	pollVersion = 1
)

var errNewerPoll = errors.New("the poll has the format of a newer version of Parley; upgrade the older server")

// pollRequest asks for a report. Its Lineage also fences a server of an earlier generation, even one that does not know
// the sender. The lineage ID authorizes that, because only servers know it.
type pollRequest struct {
	Version int               `json:"version,omitempty"`
	Lineage raftstore.Lineage `json:"lineage,omitzero"`
}

// peer is what a server knows about another. Server.mu guards it.
type peer struct {
	stop      context.CancelFunc
	wasPolled bool    // a poll was conclusive: it succeeded, or failed after some peer had already responded
	report    *report // nil if the last poll failed
	isNewer   bool    // its last report had an unknown format
	lag       uint64
	witnessed witness
}

// managePolls keeps one goroutine for each peer, so that an unresponsive peer delays no other.
func (s *Server) managePolls() {
	isFencing := make(map[string]bool)
	for {
		self := s.report()
		for _, name := range self.Lineage.Former {
			if name != s.name && !isFencing[name] {
				isFencing[name] = true
				s.tasks.Go(func() { s.keepFencing(name) })
			}
		}
		wanted := self.names()
		s.mu.Lock()
		s.progress.observe(self)
		for name, p := range s.peers {
			if !slices.Contains(wanted, name) {
				p.stop()
				delete(s.peers, name)
			}
		}
		for _, name := range wanted {
			if name != s.name && s.peers[name] == nil {
				ctx, stop := context.WithCancel(s.ctx)
				p := &peer{stop: stop}
				s.peers[name] = p
				s.tasks.Go(func() { s.keepPolling(ctx, name, p) })
			}
		}
		s.mu.Unlock()
		if !s.awaitReports() {
			return
		}
	}
}

func (s *Server) keepPolling(ctx context.Context, name string, p *peer) {
	for {
		self := s.report()
		s.mu.Lock()
		progress := s.progress // copy before the poll, so that a slow reply is not mistaken for lag
		hadContact := s.hasContact
		s.mu.Unlock()
		r, err := s.poll(ctx, name, pollRequest{Lineage: self.Lineage})
		if ctx.Err() != nil {
			return // keep the last report, which the leadership transfer needs
		}
		s.mu.Lock()
		// Until a peer has responded, a failure may only mean that this node had not joined the cluster.
		p.wasPolled, p.report = r != nil || hadContact, r
		p.isNewer = errors.Is(err, errNewerPoll)
		s.hasContact = s.hasContact || r != nil
		if r != nil {
			p.witnessed.observe(r)
			p.lag = progress.lagOf(r)
			s.progress.observe(r)
		}
		s.mu.Unlock()
		if !await.Sleep(ctx, pollInterval) {
			return
		}
	}
}

// poll returns the report of a node, or nil if that node has retired.
func (s *Server) poll(ctx context.Context, name string, req pollRequest) (*report, error) {
	ctx, cancel := context.WithTimeout(ctx, 3*s.cfg.Timeout)
	defer cancel()
	req.Version = pollVersion
	body, err := json.Marshal(req)
	if err != nil {
		return nil, err
	}
	if body, err = friend.Of(s.cfg.Mail).RequestReserved(ctx, name, protocol.TopicReplica, body); err != nil {
		return nil, err
	}
	r := new(report)
	if err := decodePoll(body, r); err != nil || len(r.Servers) == 0 {
		return nil, err
	}
	return r, nil
}

// isDeclined reports whether a poll failed because the node is running without a server.
func isDeclined(err error) bool {
	failure, ok := errors.AsType[*unicast.Error](err)
	return errors.Is(err, unicast.ErrNoListener) || errors.Is(err, cluster.ErrNoService) || ok && failure.Outcome == unicast.HandlerFailed
}

func decodePoll(body []byte, into any) error {
	if len(body) > maxPollBytes {
		return &codec.LimitError{What: "report", Size: len(body), Limit: maxPollBytes}
	}
	var format struct{ Version int }
	if json.Unmarshal(body, &format) == nil && format.Version > pollVersion {
		return errNewerPoll
	}
	return json.Unmarshal(body, into)
}

func (s *Server) newerPeerLocked() problem {
	var newer string
	for name, p := range s.peers {
		if p.isNewer {
			newer = max(newer, name)
		}
	}
	if newer == "" {
		return problem{}
	}
	return problem{Text: "it cannot read the reports of " + newer + ", which runs a newer version of Parley", Remedy: "upgrade this server"}
}

func (s *Server) answerPoll(_ context.Context, from string, body []byte) ([]byte, error) {
	var req pollRequest
	if err := decodePoll(body, &req); err != nil {
		return nil, err
	}
	r := s.report()
	knowsID := req.Lineage.ID != "" && req.Lineage.ID == cmp.Or(r.Lineage.ID, r.Position.ID)
	if !knowsID && !slices.Contains(r.names(), from) {
		return json.Marshal(report{
			Version: pollVersion, Servers: r.Servers, IsEmpty: r.IsEmpty, IsOpening: r.IsOpening, Problem: problem{IsStopped: r.Problem.IsStopped},
		})
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if knowsID && req.Lineage.Supersedes(r.Lineage) {
		s.successor = req.Lineage
	}
	if p := s.peers[from]; p != nil {
		r.Witnessed = p.witnessed
	}
	return json.Marshal(r)
}

// progress tracks the leader's position in the log, to measure the followers' lag. It uses a position that is over a
// second old, because followers always learn of a commit later than the leader.
type progress struct {
	generation      int64
	settled, recent uint64
	sampled         time.Time
}

func (p *progress) observe(r *report) {
	switch {
	case !r.isLeader():
	case r.Lineage.Generation != p.generation:
		*p = progress{generation: r.Lineage.Generation, recent: r.Applied, sampled: time.Now()}
	case time.Since(p.sampled) >= time.Second:
		p.settled, p.recent, p.sampled = p.recent, r.Applied, time.Now()
	}
}

func (p *progress) lagOf(r *report) uint64 {
	if r.Lineage.Generation != p.generation {
		return 0
	}
	return p.settled - min(p.settled, r.Applied)
}
