package broadcast

import (
	"bytes"
	"context"
	"encoding/json"
	"math"
	"slices"
	"time"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/internal/await"
	"github.com/parley-mesh/parley/internal/wiring"
)

// A fetch is a series of calls that reads a member's log. Each request consists of fetchMagic and a fetchRequest in
// JSON. Each reply consists of a fetchReply in JSON, a line feed, and a batch if there are messages.

const (
	fetchPage    = 64 << 10 // bytes of messages in a reply
	fetchTimeout = 10 * time.Second
	maxFetchSize = 4 << 20 // bytes of a request

	// maxHeldSpans limits the spans of one sender in a request. Later gaps are left to the next fetch.
	maxHeldSpans = 16

	// fetchMargin is added to the age of the Broadcaster in a request, for the time that the request is in transit.
	fetchMargin = time.Second

	// settleTime is how long after a sender's latest message all nodes normally agree on it.
	settleTime = 10 * time.Second
)

type fetchRequest struct {
	MaxAge   time.Duration `json:"max_age"`  // older messages are not wanted
	Position uint64        `json:"position"` // where to continue in the member's log
	Held     []held        `json:"held"`

	// Settled summarizes the senders whose latest message precedes the sequence number Since. If the member agrees, it
	// omits their reports.
	Since   uint64 `json:"since"`
	Settled uint64 `json:"settled"`

	// Expired reports on the caller's own messages that expired before any member had them.
	Expired report `json:"expired,omitzero"`
}

// held lists the messages of a sender that are not wanted.
type held struct {
	Name     string `json:"name"`
	Instance uint64 `json:"instance"`
	Spans    []span `json:"spans"`
}

type fetchReply struct {
	Position uint64   `json:"position"` // where to continue, or 0 in the last reply
	Reports  []report `json:"reports"`  // only in the last reply
}

// A report is what a member knows about a sender.
type report struct {
	Name     string `json:"name"`
	Instance uint64 `json:"instance"`
	Highest  uint64 `json:"highest"`
	Latest   uint64 `json:"latest"`

	// The messages up to Old are at least OldAge old. They are not wanted, or the member no longer has them.
	Old    uint64        `json:"old"`
	OldAge time.Duration `json:"old_age"`
}

// fetched describes what a fetch has brought.
type fetched struct {
	hasMessages bool
	hasNumbers  bool // of messages that the member knows of, but does not have
	hasOrphans  bool // a message whose sender is not a live member
}

// fetch receives the messages that source has and this node lacks. It gives up after maxGapPatience, so that a log that
// grows faster than it is read cannot delay the report of a loss.
func (b *Broadcaster) fetch(source wiring.GossipPeer) (f fetched, err error) {
	ctx, cancel := context.WithTimeout(b.ctx, maxGapPatience)
	defer cancel()
	for position := uint64(0); ; {
		reply, batch, err := b.fetchPage(ctx, source, position)
		in := intake{b: b, now: time.Now(), from: source.Name}
		if err == nil && len(batch) > 0 {
			_, err = in.takeBatch(batch)
		}
		b.count(&b.stats.CaughtUp, len(in.fresh)-in.skipped)
		members := b.port.Peers().ByInstance
		f.hasOrphans = f.hasOrphans || slices.ContainsFunc(in.fresh, func(e logEntry) bool { return !members[e.account.instance].IsAlive })
		f.hasMessages = f.hasMessages || len(in.fresh) > 0
		f.hasNumbers = b.ledger.merge(reply.Reports)
		if err != nil || reply.Position == 0 {
			return f, err
		}
		position = reply.Position
	}
}

func (b *Broadcaster) fetchPage(ctx context.Context, source wiring.GossipPeer, position uint64) (reply fetchReply, batch []byte, err error) {
	since := uint64(time.Now().Add(-settleTime).UnixNano())
	request, err := json.Marshal(fetchRequest{
		MaxAge: time.Since(b.opened) + fetchMargin, Position: position, Held: b.ledger.held(),
		Since: since, Settled: b.ledger.settled(since), Expired: b.outgoing.expiredReport(),
	})
	if err != nil {
		return reply, nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	encoded, err := b.port.Call(ctx, source.Name, append([]byte{fetchMagic}, request...))
	if err != nil {
		return reply, nil, err
	}
	encoded, batch, _ = bytes.Cut(encoded, []byte{'\n'})
	return reply, batch, json.Unmarshal(encoded, &reply)
}

func (b *Broadcaster) answerFetch(from string, encoded []byte) ([]byte, error) {
	if len(encoded) > maxFetchSize {
		return nil, malformed("%v", &codec.LimitError{What: "request", Size: len(encoded), Limit: maxFetchSize})
	}
	var request fetchRequest
	if err := json.Unmarshal(encoded[1:], &request); err != nil {
		return nil, malformed("request for broadcasts rejected: %v", err)
	}
	if request.Expired.Name == from && b.ledger.merge([]report{request.Expired}) {
		b.spread(b.port.Peers())
	}
	now := time.Now()
	var reply fetchReply
	var entries []*logEntry
	entries, reply.Position = b.ledger.page(request, now)
	if reply.Position == 0 {
		if b.ledger.settled(request.Since) != request.Settled {
			request.Since = 0
		}
		reply.Reports = b.ledger.reports(request.MaxAge, request.Since, now)
	}
	encoded, err := json.Marshal(reply)
	if err != nil || len(entries) == 0 {
		return encoded, err
	}
	batch, _ := encodeBatch(batchHeader{carrier: b.inst}, nil, entries, maxBatch, now)
	return slices.Concat(encoded, []byte{'\n'}, batch), nil
}

// held lists the messages that this node has, or expects from a feed, among those that can still be in a log.
func (l *ledger) held() (all []held) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	for _, a := range l.sharedLocked() {
		if now.Sub(a.heard) > retention {
			continue
		}
		spans := append([]span{{0, a.floor}}, a.spans[:min(len(a.spans), maxHeldSpans)]...)
		if a.isFed(now) || len(a.spans) > maxHeldSpans {
			spans[len(spans)-1][1] = math.MaxUint64
		}
		all = append(all, held{a.name, a.instance, spans})
	}
	return all
}

// page returns the next entries that request asks for, and the position at which to continue, or 0 if none is left.
func (l *ledger) page(request fetchRequest, now time.Time) (page []*logEntry, next uint64) {
	l.mu.Lock()
	l.trimLocked(now)
	next = min(max(request.Position, l.log.first), l.log.end())
	entries := l.log.from(next)
	l.mu.Unlock()

	unwanted := make(map[sender][]span)
	for _, h := range request.Held {
		unwanted[sender{name: h.Name, instance: h.Instance}] = h.Spans
	}
	size := 0
	for i, e := range entries {
		if size >= fetchPage {
			return page, next + uint64(i)
		}
		_, isHeld := findSpan(unwanted[e.account.sender], e.number)
		if !isHeld && now.Sub(e.born) <= min(request.MaxAge, retention) {
			page = append(page, e)
			size += len(e.payload)
		}
	}
	return page, 0
}

// settled returns the value of fetchRequest.Settled.
func (l *ledger) settled(since uint64) (sum uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, a := range l.sharedLocked() {
		if a.latest < since {
			sum += a.hash(a.floor)
		}
	}
	return sum
}

// reports describes the senders with a message since a sequence number, to a node that wants no message older than
// maxAge.
func (l *ledger) reports(maxAge time.Duration, since uint64, now time.Time) (all []report) {
	l.mu.Lock()
	defer l.mu.Unlock()
	unwanted := make(map[*account]milestone)
	for _, e := range l.log.entries {
		if now.Sub(e.born) > maxAge && e.number > unwanted[e.account].number {
			unwanted[e.account] = milestone{e.number, e.born}
		}
	}
	for _, a := range l.sharedLocked() {
		old, ok := unwanted[a]
		if !ok {
			old = a.gone
		}
		if a.latest >= since && (old.number > 0 || a.isAnchored) {
			all = append(all, report{a.name, a.instance, a.highest, a.latest, old.number, now.Sub(old.at)})
		}
	}
	return all
}

// merge applies the reports of a member, and returns whether it knows of more messages than this node did.
func (l *ledger) merge(reports []report) (isNews bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	for _, r := range reports[:min(len(reports), maxShared)] {
		if codec.ValidName(r.Name) != nil || r.Highest >= 1<<numberBits || r.Old > r.Highest {
			continue
		}
		a := l.accountLocked(sender{name: r.Name, instance: r.Instance}, now)
		if a.isDisputed {
			continue
		}
		isNews = isNews || r.Highest > a.highest
		a.latest = max(a.latest, r.Latest)
		a.noteHighest(r.Highest, now)
		old := milestone{r.Old, now.Add(-r.OldAge)}
		if old.at.Before(l.opened) && old.number > a.floor {
			a.raiseFloor(old.number, now)
		}
		a.noteGone(old)
		a.isAnchored = true
		if a.needsRepair(now) {
			await.Signal(l.gaps)
		}
	}
	return isNews
}
