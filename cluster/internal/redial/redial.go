// Package redial tracks the addresses at which a node expects a cluster member but finds none alive, and decides which
// of them to dial next. It does no I/O.
//
// Seeds, saved members and members that failed or left all become a [Target]. A target's origin affects only its
// priority:
//
//	priority  targets                                      dialed
//	urgent    see [Target.Urgent]                          in every round, by this node
//	recent    missing for under 75 s, or failed under 10m  in every round, by about five nodes of the cluster
//	failed    other failed members                         three of them in every round, by about three nodes each
//	routine   seeds, and members that left                 one in each Cluster.Interval; every second one is a seed
//
// These rates do not grow with the number of targets. If more than five members have left, one that returns with
// neither a working seed nor a data directory can therefore take more than a minute to be found.
//
// Each priority has a fixed budget, so the traffic is independent of both the cluster size and the number of targets.
package redial

import (
	"cmp"
	"math/rand/v2"
	"net/netip"
	"slices"
	"sync"
	"time"
)

const (
	// RestartWindow covers a restart that takes a minute, plus the time to detect it.
	RestartWindow = 75 * time.Second

	// failureWindow is how long a new failure has priority, so that members behind a new partition come before those
	// that crashed long ago.
	failureWindow = 10 * time.Minute

	// These constants limit the addresses that one node dials per round.
	urgentDials = 8
	sharedDials = 3

	// These constants are the average number of nodes that dial a target per round.
	recentDialers = 5
	failedDialers = 3

	// routineDialers is the cluster size above which nodes lengthen their Interval, to keep the total rate constant.
	routineDialers = 10

	// maxBackoff is the longest backoff for an address at which something other than a member responds.
	maxBackoff = 10 * time.Minute

	// expectedBackoff is the longest backoff for seeds and failed members, in multiples of Cluster.Interval. It
	// replaces maxBackoff, because an operator may be fixing them.
	expectedBackoff = 4
)

// Target is an address at which a member is expected but none is alive.
type Target struct {
	Addr   netip.AddrPort
	Name   string    // the member that last had the address, if known
	Seed   bool      // a seed resolves to the address
	Failed bool      // the member did not leave gracefully
	Since  time.Time // when the member went missing; zero means when the target entered the Set

	// Urgent means that this node depends on the address, and cannot rely on other nodes to dial it.
	Urgent bool
}

type Cluster struct {
	Nodes    int           // live nodes that share the work, including this one
	Interval time.Duration // time between one node's routine dials in a small cluster
}

type Outcome int

const (
	Unreachable Outcome = iota // nothing is listening, or there was no response
	Rejected                   // something responded, but the join failed
	Joined                     // the join succeeded, though a leaf or a proxy may have responded
	Foreign                    // a node of another CA responded, so the address has a new owner
)

// Set holds the targets and their dial history. The zero value is empty, and it is safe for concurrent use.
type Set struct {
	mu          sync.Mutex
	entries     map[netip.AddrPort]*entry
	lastRoutine time.Time
	seedsTurn   bool // the last routine dial preferred seeds
}

type entry struct {
	Target
	added   time.Time
	tried   time.Time // zero before the first dial
	outcome Outcome
	err     error
	answers int // consecutive dials that got a response
}

// Update replaces the targets. An address keeps its history unless its member has gone missing again since the last
// dial.
func (s *Set) Update(targets map[netip.AddrPort]Target) {
	s.mu.Lock()
	defer s.mu.Unlock()
	entries := make(map[netip.AddrPort]*entry, len(targets))
	for addr, t := range targets {
		e := s.entries[addr]
		if e == nil || t.Since.After(e.Since) && t.Since.After(e.tried) || e.outcome == Foreign && t.Seed && !e.Seed {
			e = &entry{added: time.Now()}
		}
		t.Name = cmp.Or(t.Name, e.Name) // keep the name, since a seed remains a target after its member is forgotten
		e.Target = t
		entries[addr] = e
	}
	s.entries = entries
}

type Round struct {
	Dial []Target

	Restarting bool          // a member may be restarting, so rounds should be frequent
	Busy       bool          // at least one target must be dialed in every round
	IdleDelay  time.Duration // unless Busy, the time until the next routine dial; 0 if there is no target
}

// Next returns the targets to dial now. The caller reports the outcomes to [Set.Record].
func (s *Set) Next(c Cluster) (round Round) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var urgent, recent, failed, routine []*entry
	for _, e := range s.byPriorityLocked() {
		age := time.Since(cmp.Or(e.Since, e.added))
		switch {
		case e.outcome == Foreign:
			// Retry only rarely, and only if this node has no other route to its cluster.
			if e.Urgent && time.Since(e.tried) > maxBackoff {
				urgent = append(urgent, e)
			}
			continue
		case e.Urgent:
			urgent = append(urgent, e)
		case e.outcome == Joined && e.isBackingOff(time.Second, maxBackoff):
			// The address belongs to a leaf or a proxy of this cluster, or to a member that is just leaving.
			round.Busy = round.Busy || age < RestartWindow
			routine = append(routine, e)
		case age < RestartWindow, e.Failed && age < failureWindow:
			recent = append(recent, e)
		case e.Failed && e.isBackingOff(c.Interval, expectedBackoff*c.Interval):
			routine = append(routine, e)
		case e.Failed && !e.Seed:
			failed = append(failed, e)
		case e.Failed:
			// A seed must not wait behind hundreds of other failures.
			failed = append(failed, e)
			routine = append(routine, e)
		default:
			routine = append(routine, e)
		}
		round.Restarting = round.Restarting || age < RestartWindow
	}
	round.Busy = round.Busy || len(urgent)+len(recent)+len(failed) > 0

	budget := max(1, sharedDials-c.Nodes/100)
	if c.Nodes == 1 {
		budget = urgentDials
	}
	shared := slices.Concat(share(seedsFirst(recent), recentDialers, c.Nodes), share(first(failed, sharedDials), failedDialers, c.Nodes))
	chosen := slices.Concat(first(seedsFirst(urgent), urgentDials), first(shared, budget))
	if len(routine) > 0 {
		var turn *entry
		turn, round.IdleDelay = s.routineTurnLocked(routine, c)
		if turn != nil && !slices.Contains(chosen, turn) {
			chosen = append(chosen, turn)
		}
	}
	for _, e := range chosen {
		round.Dial = append(round.Dial, e.Target)
	}
	return round
}

// byPriorityLocked returns the entries, least recently dialed first. Among those never dialed, the one that went
// missing last comes first. s.mu is held.
func (s *Set) byPriorityLocked() []*entry {
	entries := make([]*entry, 0, len(s.entries))
	for _, e := range s.entries {
		entries = append(entries, e)
	}
	slices.SortFunc(entries, func(a, b *entry) int { return cmp.Or(a.tried.Compare(b.tried), b.Since.Compare(a.Since)) })
	return entries
}

// seedsFirst moves a few seeds to the front. It does not move them all, because a DNS name with many stale addresses
// would use up the dial budget.
func seedsFirst(entries []*entry) []*entry {
	var seeds, others []*entry
	for _, e := range entries {
		if e.Seed && len(seeds) < sharedDials-1 {
			seeds = append(seeds, e)
		} else {
			others = append(others, e)
		}
	}
	return append(seeds, others...)
}

// share returns this node's random share of entries, such that about dialers nodes in the cluster pick each entry.
func share(entries []*entry, dialers, nodes int) []*entry {
	return slices.DeleteFunc(entries, func(*entry) bool { return rand.IntN(nodes) >= dialers })
}

func first(entries []*entry, most int) []*entry { return entries[:min(len(entries), most)] }

// routineTurnLocked returns the entry to dial if a routine dial is due, and the time until the next one. s.mu is held.
func (s *Set) routineTurnLocked(routine []*entry, c Cluster) (_ *entry, rest time.Duration) {
	interval := c.Interval * time.Duration(max(c.Nodes, routineDialers)) / routineDialers
	if time.Since(s.lastRoutine) > 2*interval {
		// All nodes see a departure at the same time. A random phase spreads their dials over the interval.
		s.lastRoutine = time.Now().Add(-rand.N(interval))
	}
	if rest := interval - time.Since(s.lastRoutine); rest > 0 {
		return nil, rest
	}
	s.lastRoutine = time.Now()
	s.seedsTurn = !s.seedsTurn
	routine = slices.DeleteFunc(routine, func(e *entry) bool {
		if e.Failed || e.Seed {
			return e.isBackingOff(c.Interval, expectedBackoff*c.Interval)
		}
		return e.isBackingOff(c.Interval, maxBackoff)
	})
	if len(routine) == 0 {
		return nil, interval
	}
	if c.Nodes > routineDialers {
		// Shuffle, because all nodes have the same order and would dial the same address.
		rand.Shuffle(len(routine), func(i, j int) { routine[i], routine[j] = routine[j], routine[i] })
	}
	preferred := slices.IndexFunc(routine, func(e *entry) bool { return e.Seed == s.seedsTurn })
	return routine[max(preferred, 0)], interval
}

// isBackingOff reports whether the address is in backoff because something other than the missing member responded
// there. Such a dial costs a handshake, and may add a line to an unrelated node's log.
func (e *entry) isBackingOff(shortest, longest time.Duration) bool {
	return e.answers > 0 && time.Since(e.tried) < min(shortest<<min(e.answers-1, 10), longest)
}

func (s *Set) Record(addr netip.AddrPort, outcome Outcome, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.entries[addr]
	if e == nil {
		return
	}
	e.tried, e.outcome, e.err = time.Now(), outcome, err
	e.answers++
	if outcome == Unreachable {
		e.answers = 0
	}
}

// RetryForeign allows one more dial of each address that belongs to another CA. Call it when this node may have
// started to trust that CA.
func (s *Set) RetryForeign() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range s.entries {
		if e.outcome == Foreign {
			e.outcome, e.answers = Rejected, 0
		}
	}
}

// CountTried returns how many of addrs have been dialed.
func (s *Set) CountTried(addrs []netip.AddrPort) (count int) {
	for _, addr := range addrs {
		if tried, _ := s.Result(addr); !tried.IsZero() {
			count++
		}
	}
	return count
}

// Result returns the time and the error of the latest dial of addr. The time is zero if there was none.
func (s *Set) Result(addr netip.AddrPort) (tried time.Time, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e := s.entries[addr]; e != nil {
		return e.tried, e.err
	}
	return time.Time{}, nil
}
