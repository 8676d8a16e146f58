package server

import (
	"context"
	"crypto/rand"
	"strings"
	"sync"
	"time"
)

// tickets each authenticate one stream. Browsers cannot add a header to an EventSource or a
// WebSocket, and the token must stay out of URLs, which are logged.
//
// An EventSource reconnects to the same URL, so a used ticket must be able to resume its stream, yet be
// worthless to a reader of the logs. Its event ids therefore begin with a second secret, the pass, which
// the browser returns in the header Last-Event-ID.
//
// Tickets are looked up by their hash, so the timing of a lookup reveals nothing about valid tickets.
type tickets struct {
	max  int // of each: unused tickets, and used ones without a connection
	life time.Duration

	mu     sync.Mutex
	unused map[secret]time.Time // time of expiry
	used   map[secret]*usedTicket
}

// passLife is how long after its last connection a ticket can resume its stream.
const passLife = time.Hour

// usedTicket is the stream that a ticket has opened.
type usedTicket struct {
	url     string
	pass    string
	current *ticketUse // nil between connections
	idle    time.Time  // when the last connection ended
}

// ticketUse is one connection that a ticket has authenticated.
type ticketUse struct {
	ticket secret
	pass   string
	cancel context.CancelFunc
}

func newTickets(most int, life time.Duration) *tickets {
	return &tickets{max: most, life: life, unused: make(map[secret]time.Time), used: make(map[secret]*usedTicket)}
}

// issue creates a ticket. ok is false when too many are unused.
func (t *tickets) issue(now time.Time) (ticket string, until time.Time, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for s, end := range t.unused {
		if !now.Before(end) {
			delete(t.unused, s)
		}
	}
	if len(t.unused) >= t.max {
		return "", time.Time{}, false
	}
	ticket, until = rand.Text(), now.Add(t.life)
	t.unused[newSecret(ticket)] = until
	return ticket, until, true
}

// redeem admits the first connection of a ticket, or a later one to the same url that has its pass.
// A later one ends the earlier, by the cancel that came with it. release must follow, unless the result is nil.
func (t *tickets) redeem(ticket, url, pass string, now time.Time, cancel context.CancelFunc) *ticketUse {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := newSecret(ticket)
	end, unused := t.unused[s]
	delete(t.unused, s)
	stream := t.used[s]
	switch {
	case unused && now.Before(end):
		stream = &usedTicket{url: url, pass: rand.Text()}
		t.used[s] = stream
	case stream == nil || stream.url != url || !newSecret(stream.pass).is(pass):
		return nil
	case stream.current != nil:
		stream.current.cancel()
	case now.Sub(stream.idle) >= passLife:
		return nil
	}
	stream.current = &ticketUse{s, stream.pass, cancel}
	return stream.current
}

// release records the end of a connection. Its ticket is forgotten unless the client may have the pass.
func (t *tickets) release(use *ticketUse, resumable bool, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	stream := t.used[use.ticket]
	if stream == nil || stream.current != use {
		return
	}
	if !resumable {
		delete(t.used, use.ticket)
		return
	}
	stream.current, stream.idle = nil, now
	idle, oldest := 0, use.ticket
	for s, other := range t.used {
		if other.current != nil {
			continue
		}
		idle++
		if other.idle.Before(t.used[oldest].idle) {
			oldest = s
		}
	}
	if idle > t.max {
		delete(t.used, oldest)
	}
}

// revoke forgets the ticket of a pass that has appeared in a URL.
func (t *tickets) revoke(pass string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for s, stream := range t.used {
		if newSecret(stream.pass).is(pass) {
			delete(t.used, s)
		}
	}
}

// cutPass splits an event id into the pass, which is empty for a client with the token, and the position in the stream.
func cutPass(eventID string) (pass, position string) {
	if pass, position, found := strings.Cut(eventID, "."); found {
		return pass, position
	}
	return "", eventID
}

// redeemTicket authenticates c by the ticket in its URL.
func (c *call) redeemTicket() bool {
	pass, _ := cutPass(c.r.Header.Get(headerLastEventID))
	ctx, cancel := context.WithCancel(c.r.Context())
	c.ticketUse = c.gateway.tickets.redeem(c.r.URL.Query().Get(paramTicket), c.r.URL.RequestURI(), pass, time.Now(), cancel)
	if c.ticketUse == nil {
		cancel()
		return false
	}
	c.r = c.r.WithContext(ctx)
	c.resumable = pass == c.ticketUse.pass
	return true
}

func (c *call) releaseTicket() {
	if c.ticketUse != nil {
		c.gateway.tickets.release(c.ticketUse, c.resumable, time.Now())
		c.ticketUse.cancel()
	}
}

// lastPosition returns where the client left its stream, or "". A page that opens a new EventSource
// cannot set the header, and names the event in the query. Its reconnects then have both.
func (c *call) lastPosition() string {
	pass, position := cutPass(c.params.Get(paramLastEventID))
	if pass != "" {
		c.gateway.tickets.revoke(pass)
	}
	if id := c.r.Header.Get(headerLastEventID); id != "" {
		_, position = cutPass(id)
	}
	return position
}

// eventPrefix returns what the event ids of a stream begin with.
func (c *call) eventPrefix(stream string) string {
	if c.ticketUse == nil {
		return stream
	}
	c.resumable = true
	return c.ticketUse.pass + "." + stream
}
