package status

import (
	"context"
	"strings"

	"github.com/parley-mesh/parley/internal/monitor/backlog"
	"github.com/parley-mesh/parley/internal/monitor/replication"
	"github.com/parley-mesh/parley/outbox"
)

// SetExposed sets the function that lists the node's exposed ports. If fresh is true, list must probe the program behind
// each port.
func (r *Reporter) SetExposed(list func(ctx context.Context, fresh bool) []Exposed) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.listExposed = list
}

// SetAgentGroups marks the node as an agent, which affects which handlers count as serving a group. On an agent, tag
// groups and the given groups are served by all listeners, and other groups only by the listeners that joined them. A
// Go program's handler serves every group of its node.
func (r *Reporter) SetAgentGroups(groups []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.scope = handlerScope{isAgent: true, agentGroups: groups}
}

// SetMaps sets the function that lists the node's maps. The function may be called concurrently.
func (r *Reporter) SetMaps(list func() []Map) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.listMaps = list
}

// SetSharedOutbox replaces the shared outbox that the Reporter covers. box may be nil.
func (r *Reporter) SetSharedOutbox(box *outbox.Outbox) { r.outboxes.setShared(box) }

func (r *Reporter) SetOutboxAt(servers string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.outboxAt = strings.Join(replication.Servers(servers), ",")
}

func (r *Reporter) OutboxAt() string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.outboxAt
}

func (r *Reporter) SetReplication(read func() *replication.Status) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.readReplication = read
}

func (r *Reporter) Outboxes() (all []*outbox.Outbox) {
	for _, box := range r.outboxes.all() {
		all = append(all, box.Outbox)
	}
	return all
}

// OutboxStats returns the sums over the node's outboxes. The counters include shared outboxes that were removed.
func (r *Reporter) OutboxStats() outbox.Stats { return r.outboxes.stats() }

func (r *Reporter) Backlog() []backlog.Group { return r.outboxes.backlog().Groups }

// AskBacklog fetches a node's job counts for one group, or for all if group is empty. It is much cheaper than
// [Reporter.Ask], and has the same errors.
func (r *Reporter) AskBacklog(ctx context.Context, node, group string) (backlog.Report, error) {
	if r.isSelf(node) {
		return r.reportBacklog(group), nil
	}
	answer, err := r.askPeer(ctx, node, wireQuery{Backlog: true, Group: group})
	if err != nil {
		return backlog.Report{}, err
	}
	return answer.Report.Backlog, nil
}

func (r *Reporter) Replication() *replication.Status {
	r.mu.Lock()
	read := r.readReplication
	r.mu.Unlock()
	if read == nil {
		return nil
	}
	return read()
}
