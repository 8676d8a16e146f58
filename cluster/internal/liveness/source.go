// Package liveness decides whether a member is alive from the reports of memberlist. Package presence does the same for
// the nodes that homes watch.
//
// A [Source] first decides which records memberlist may accept (admit.go), and believes its reports that they are alive.
// A report that an instance is dead can be wrong. It may come from a partitioned or stalled peer, a refutation may have
// been lost, or someone with the gossip key may have forged it. Such a report therefore only starts liveness checks
// (check.go). A check is a probe over a stream, whose handshake authenticates the peer if the cluster uses certificates.
//
//   - The instance stays listed as alive for as long as it passes the checks. After each, a few members exchange states
//     with it, so that it sees the report and refutes it.
//   - After a failed check, the instance is listed as failed, and the node's rejoin loop dials it.
//   - The checks stop when memberlist considers the instance alive again.
//   - They also start when the signed record of a failed or unknown instance arrives, which could be a replay. The first
//     successful check lists the instance.
package liveness

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/part"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/internal/limit/lru"
)

// Prober probes a member over a new stream. A probe returns nil only if the instance in the record answers.
type Prober interface {
	PingDirect(ctx context.Context, r *roster.Record, timeout time.Duration) error
	PingAnyPath(ctx context.Context, r *roster.Record, timeout time.Duration) error // may use a relay
	LastPacket(r *roster.Record) time.Time                                          // when gossip from the member last arrived
	HasHeard(r *roster.Record, within time.Duration) bool                           // whether other data from it has arrived recently
}

type Config struct {
	Prober          Prober
	Parse           func(raw []byte) (*roster.Record, error) // verifies a signed record that a peer has sent
	Inject          func(msg []byte)                         // passes memberlist one of its own messages
	RequestExchange func(*roster.Record)                     // exchanges states with a member, without blocking

	LongTimeout time.Duration // of a probe, with certificates or under overload
	MaxMembers  int
}

// Source turns memberlist's reports into changes of the roster.
type Source struct {
	part.Env
	Config
	Asked atomic.Uint64 // probes sent

	slots chan struct{} // semaphore for the probes in progress

	// The roster's lock guards this block.
	checks map[checkKey]activeCheck
	tooOld lru.Map[string, struct{}] // keys of refused instances
}

func New(env part.Env, c Config) *Source {
	s := &Source{Env: env, Config: c, checks: make(map[checkKey]activeCheck), slots: make(chan struct{}, maxChecks)}
	env.Roster.Goodbyes.Subscribe(s.noteGoodbyeLocked)
	env.Roster.Handovers.Subscribe(func(r *roster.Record) {
		if env.Roster.ReliesOnHomesLocked(r) {
			s.stopLocked(r)
		} else {
			s.checkOrFailLocked(r.Key) // the checks keep the instance listed until memberlist learns of it
		}
	})
	return s
}

// ReportAliveLocked applies an admitted record, when memberlist has found its instance alive or updated.
func (s *Source) ReportAliveLocked(r *roster.Record) {
	s.stopLocked(r)
	s.Roster.ApplyGossipLocked(r)
}

// ReportGoneLocked is called when memberlist considers an instance gone, whether it left or crashed. If the instance is
// still listed as alive, it is marked as failed unless it passes a check.
func (s *Source) ReportGoneLocked(key string) {
	s.Roster.DropGossipLocked(key)
	s.checkOrFailLocked(key)
}
