package leaf

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cluster/internal/pace"
	"github.com/parley-mesh/parley/cluster/internal/roster"
	"github.com/parley-mesh/parley/cluster/internal/wire"
)

// After servers restart with new addresses or empty disks, a leaf may be the only node that knows them all. The leaf
// then dials them itself, and introduces homes that do not list each other.

// MustDial reports whether this leaf must itself redial a member that departed at the given time. It returns false if
// one of the leaf's homes was running at that time, because that home already dials the member.
func (l *Leaf) MustDial(name string, failed bool, since time.Time) bool {
	// The margin covers the delay of failure detection, and small offsets of the clocks.
	const margin = time.Minute
	l.Roster.RLock()
	defer l.Roster.RUnlock()
	if len(l.uplinks) == 0 {
		return !failed // Run dials the failed members while the leaf has no home
	}
	for _, hc := range l.uplinks {
		home := l.Table.Current(hc.Name)
		if home != nil && l.Table.Current(name) != nil && since.Sub(time.UnixMilli(int64(home.Epoch))) > margin {
			return false
		}
	}
	return true
}

var introductionRate = pace.Rate{Every: 4 * time.Second, Burst: 2}

// Introduce sends each home the signed records of the other homes that it does not list as alive. A home verifies
// such a record by dialing the node, and then exchanges state with it. Introduce reports whether any home is unaware
// of another.
func (l *Leaf) Introduce() (apart bool) {
	l.Roster.RLock()
	defer l.Roster.RUnlock()
	return l.introduceLocked()
}

func (l *Leaf) introduceLocked() (apart bool) {
	// A home's instance is known only after it has sent its list.
	instanceOf := func(hc *uplink) *roster.Record {
		if r := l.Table.Current(hc.Name); hc.Listed && !hc.IsLate() && r.Alive() && hc.Alive[r.Key] {
			return r
		}
		return nil
	}
	for _, hc := range l.uplinks {
		for _, otherConn := range l.uplinks {
			home, other := instanceOf(hc), instanceOf(otherConn)
			if home == nil || other == nil || hc.Alive[other.Key] {
				continue
			}
			apart = true
			if l.Limiter.Allow("introduce "+home.Key+other.Key, introductionRate) {
				hc.Send(wire.FrameMsg, wire.Addressed(home.Key, wire.UserMsg(wire.MsgRecord, other.Raw)))
			}
		}
	}
	return apart
}

// These rates limit SecondOpinion. isolatedHomeCheckRate applies while the home lists no other member as alive,
// which is typical of a revoked home. Otherwise the leaf still checks, at singleHomeCheckRate, because the home's list
// may be false.
var (
	isolatedHomeCheckRate = pace.Rate{Every: SecondOpinionInterval, Burst: 1}
	singleHomeCheckRate   = pace.Rate{Every: 5 * time.Minute, Burst: 1}
)

// SecondOpinionInterval is how often to call SecondOpinion while the leaf has one home.
const SecondOpinionInterval = 10 * time.Second

// SecondOpinion returns a member to ask for revocations now, or nil. A leaf that has only one home must ask another
// member from time to time, because that home could withhold its own revocation.
func (l *Leaf) SecondOpinion() *roster.Record {
	var home string
	l.Roster.RLock()
	if len(l.uplinks) == 1 {
		home = l.uplinks[0].Name
	}
	l.Roster.RUnlock()
	if home == "" || !l.Limiter.Allow("lone home", isolatedHomeCheckRate) {
		return nil
	}
	others := slices.DeleteFunc(l.Roster.Gossipers(), func(r *roster.Record) bool {
		return r.Name == home || r.Status == roster.Left
	})
	isLone := !slices.ContainsFunc(others, (*roster.Record).Alive)
	if len(others) > 0 && (isLone || l.Limiter.Allow("any home", singleHomeCheckRate)) {
		return others[rand.IntN(len(others))]
	}
	return nil
}
