package broadcast

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

const (
	// Nodes tell each other about the maxShared senders with the latest messages. A ledger forgets another sender once
	// it has stopped and its messages would be rejected as replays, or beyond maxAccounts.
	maxShared   = 2048
	maxAccounts = 1 << 16
)

// A ledger keeps an account for each sender of best-effort messages, which shows duplicates and losses. On a member, it
// also keeps the recent messages of all senders, for nodes that lack them. It is safe for concurrent use.
type ledger struct {
	opened time.Time
	peers  func() *wiring.GossipPeers
	gaps   chan struct{} // signaled when an account needs a repair

	mu       sync.Mutex
	accounts map[sender]*account
	sweepAt  int // the number of accounts at which old ones are forgotten
	log      messageLog
}

func newLedger(opened time.Time, peers func() *wiring.GossipPeers) *ledger {
	return &ledger{opened: opened, peers: peers, gaps: make(chan struct{}, 1), accounts: make(map[sender]*account), sweepAt: 2 * maxShared}
}

func senderOf(m *arrival) sender {
	return sender{name: m.env.From, instance: m.env.ID.Instance(), isOutdated: m.number == 0}
}

// has reports whether m is a duplicate. It does not record m, which need not be verified.
func (l *ledger) has(m *arrival) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	a := l.accounts[senderOf(m)]
	if a == nil || !a.has(m) {
		return false
	}
	if m.isFed {
		a.fed = time.Now()
	}
	return true
}

// add records m, unless it is a duplicate.
func (l *ledger) add(m *arrival) (_ logEntry, isNew bool) {
	now, isMember := time.Now(), l.peers().IsCarrier
	l.mu.Lock()
	defer l.mu.Unlock()
	a := l.accountLocked(senderOf(m), now)
	isNew = !a.has(m)
	if isNew {
		a.add(m, now)
	}
	if m.isFed {
		a.fed = now
	}
	if a.needsRepair(now) {
		await.Signal(l.gaps)
	}
	entry := logEntry{payload: m.payload, seal: m.seal, envelope: m.text, born: m.born, account: a, number: m.number}
	if isNew && isMember && !a.isOutdated {
		l.log.add(entry, now)
		l.trimLocked(now)
	} else if isNew {
		a.noteGone(milestone{m.number, m.born})
	}
	return entry, isNew
}

func (l *ledger) trimLocked(now time.Time) {
	for _, e := range l.log.trim(l.log.first, now) {
		e.account.noteGone(milestone{e.number, e.born})
	}
}

func (l *ledger) accountLocked(s sender, now time.Time) *account {
	a := l.accounts[s]
	if a == nil {
		if len(l.accounts) >= l.sweepAt {
			l.sweepLocked(now)
		}
		a = &account{sender: s}
		l.accounts[s] = a
	}
	return a
}

func (l *ledger) sweepLocked(now time.Time) {
	members := l.peers().ByInstance
	for i, a := range slices.SortedFunc(maps.Values(l.accounts), compareLatest) {
		_, isMember := members[a.instance]
		isNeeded := isMember || now.Sub(a.heard) <= replayTime || a.needsRepair(now)
		if i >= maxAccounts || i >= maxShared && !isNeeded {
			delete(l.accounts, a.sender)
		}
	}
	l.sweepAt = 2 * max(len(l.accounts), maxShared)
}

// compareLatest sorts the sender of the latest message first. The order is the same on every node.
func compareLatest(a, b *account) int { return cmp.Compare(b.latest, a.latest) }

// sharedLocked returns the accounts that this node tells others about.
func (l *ledger) sharedLocked() []*account {
	shared := slices.DeleteFunc(slices.Collect(maps.Values(l.accounts)), func(a *account) bool { return a.isOutdated })
	if len(shared) > maxShared {
		slices.SortFunc(shared, compareLatest)
	}
	return shared[:min(len(shared), maxShared)]
}

// digest summarizes the highest number of each sender. It omits the number while a feed is delivering, so that nodes
// agree although messages are in transit. It then has the bit wiring.InexactDigest.
func (l *ledger) digest() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	var sum, inexact uint64
	for _, a := range l.sharedLocked() {
		if a.isFed(now) {
			sum, inexact = sum+a.hash(0), wiring.InexactDigest
		} else {
			sum += a.hash(a.highest)
		}
	}
	return sum<<1 | inexact
}

// gapState reports whether any account has a gap, and whether any needs a repair.
func (l *ledger) gapState() (hasGap, needsRepair bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	for _, a := range l.accounts {
		hasGap = hasGap || a.hasGap()
		needsRepair = needsRepair || a.needsRepair(now)
	}
	return hasGap, needsRepair
}

// closeGaps gives up the gaps that have not shrunk for patience, and returns the numbers of missed messages by the name
// of their sender.
func (l *ledger) closeGaps(patience time.Duration) map[string]int {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	missed := make(map[string]int)
	for _, a := range l.accounts {
		waited := now.Sub(a.stuck)
		if a.hasGap() && waited >= patience && (!a.hasUnknownStart() || waited >= maxGapPatience) {
			a.giveUp(a.due, now)
		}
		if a.missed > 0 {
			missed[a.name] = int(min(uint64(missed[a.name])+a.missed, math.MaxInt32))
			a.missed = 0
		}
	}
	return missed
}

// load returns the number and the size of the messages in the log.
func (l *ledger) load() (messages, bytes int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.trimLocked(time.Now())
	return len(l.log.entries), l.log.bytesFrom(l.log.first) - entryOverhead*len(l.log.entries)
}
