package server

import (
	"bytes"
	"context"
	"crypto/rand"
	"io"
	"maps"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/rights"
	"github.com/parley-mesh/parley/internal/control/api"
)

// tickets manages single-use credentials, each of which authenticates one stream. They exist because browsers cannot
// add a header to an EventSource or a WebSocket, and the token must stay out of URLs, which are logged.
//
// An EventSource reconnects to the same URL, so a used ticket must be able to resume its stream. But the ticket alone
// must be useless to anyone who finds it in a log. The stream's event IDs therefore begin with a second secret, the
// resume key, which the browser returns in the Last-Event-ID header.
//
// Tickets are looked up by their hash, so the timing of a lookup reveals nothing about valid tickets.
type tickets struct {
	max  int // limit on unused tickets, and separately on used ones without a connection
	life time.Duration

	mu     sync.Mutex
	unused map[secret]unusedTicket
	used   map[secret]*usedTicket
}

// resumeKeyLife is how long after its last connection a ticket can resume its stream.
const resumeKeyLife = time.Hour

const maxScopeBytes = 4 << 10

type unusedTicket struct {
	grant
	until time.Time
}

func (u unusedTicket) isValid(now time.Time) bool {
	return now.Before(u.until) && u.validity.Err() == nil
}

type usedTicket struct {
	grant
	url       string
	resumeKey string
	hashed    secret     // hash of resumeKey
	current   *ticketUse // nil between connections
	idle      time.Time  // when the last connection closed
}

// ticketUse is one connection that a ticket has authenticated.
type ticketUse struct {
	grant
	ticket    secret
	resumeKey string
	cancel    context.CancelFunc
}

func newTickets(most int, life time.Duration) *tickets {
	return &tickets{max: most, life: life, unused: make(map[secret]unusedTicket), used: make(map[secret]*usedTicket)}
}

// issue fails when too many tickets are unused.
func (t *tickets) issue(g grant, now time.Time) (ticket string, until time.Time, ok bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(t.unused) >= t.max {
		maps.DeleteFunc(t.unused, func(_ secret, u unusedTicket) bool { return !u.isValid(now) })
	}
	if len(t.unused) >= t.max {
		return "", time.Time{}, false
	}
	ticket, until = rand.Text(), now.Add(t.life)
	t.unused[newSecret(ticket)] = unusedTicket{g, until}
	return ticket, until, true
}

// redeem admits the first connection of a ticket, or a later connection to the same url with the right resume key. A
// later connection cancels the earlier one. Unless the result is nil, the caller must call release.
func (t *tickets) redeem(ticket, url, resumeKey string, now time.Time, cancel context.CancelFunc) *ticketUse {
	t.mu.Lock()
	defer t.mu.Unlock()
	s := newSecret(ticket)
	issued, unused := t.unused[s]
	delete(t.unused, s)
	stream := t.used[s]
	switch {
	case unused && issued.isValid(now):
		stream = &usedTicket{grant: issued.grant, url: url, resumeKey: rand.Text()}
		stream.hashed = newSecret(stream.resumeKey)
		t.used[s] = stream
	case stream == nil || stream.url != url || !stream.hashed.is(resumeKey) || stream.validity.Err() != nil:
		return nil
	case stream.current != nil:
		stream.current.cancel()
	case now.Sub(stream.idle) >= resumeKeyLife:
		return nil
	}
	stream.current = &ticketUse{stream.grant, s, stream.resumeKey, cancel}
	return stream.current
}

// release records that a connection has closed. It forgets the ticket unless the client may have the resume key.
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
	if len(t.used) <= t.max {
		return
	}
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

// revoke forgets the ticket whose resume key has appeared in a URL.
func (t *tickets) revoke(resumeKey string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	hashed := newSecret(resumeKey)
	maps.DeleteFunc(t.used, func(_ secret, stream *usedTicket) bool { return stream.hashed == hashed })
}

// cutResumeKey splits an event ID into the resume key, which is empty for a client that uses the token, and the
// position in the stream.
func cutResumeKey(eventID string) (resumeKey, position string) {
	if resumeKey, position, found := strings.Cut(eventID, "."); found {
		return resumeKey, position
	}
	return "", eventID
}

// ticket issues a ticket, which is invalidated together with the caller's token.
func (c *apiCall) ticket(context.Context) (any, error) {
	granted, err := c.ticketRights()
	if err != nil {
		return nil, err
	}
	ticket, expires, ok := c.gateway.tickets.issue(grant{granted, c.validity}, time.Now())
	if !ok {
		return nil, reject(api.CodeBusy, "%d tickets are unused; request a ticket only to open a stream", c.limits.tickets)
	}
	c.status = http.StatusCreated
	return map[string]any{"ticket": ticket, "expires": expires.UTC()}, nil
}

func (c *apiCall) ticketRights() (none rights.Rights, err error) {
	// Reject scopes in the otherwise unused body, because ignoring them would grant more than was requested.
	body, _ := io.ReadAll(io.LimitReader(c.r.Body, maxScopeBytes))
	if bytes.Contains(body, []byte(paramScope)) {
		return none, usage("put scopes in the query, not the body, as in /v1/tickets?scope=subscribe+orders.*")
	}
	lines := c.params[paramScope]
	if len(lines) == 0 && !c.rights.IsScoped() {
		return none, usage("a ticket needs a scope, and this token has none to pass on; " +
			"request one as in /v1/tickets?scope=subscribe+orders.*, or use a token that has scopes")
	}
	if len(lines) == 0 {
		return c.rights, nil
	}
	if size := len(strings.Join(lines, "")); size > maxScopeBytes {
		return none, usage("the scopes are %d bytes, and the limit for a ticket is %d; use patterns", size, maxScopeBytes)
	}
	scopes := make([]rights.Scope, len(lines))
	for i, line := range lines {
		if scopes[i], err = rights.ParseScope(line); err != nil {
			return none, usage("%.100q: %v", line, err)
		}
	}
	asked := rights.Scoped(scopes...)
	return asked, c.rights.CheckCovers(asked)
}

func (c *apiCall) redeemTicket() bool {
	resumeKey, _ := cutResumeKey(c.r.Header.Get(headerLastEventID))
	ctx, cancel := context.WithCancel(c.r.Context())
	c.ticketUse = c.gateway.tickets.redeem(c.r.URL.Query().Get(paramTicket), c.r.URL.RequestURI(), resumeKey, time.Now(), cancel)
	if c.ticketUse == nil {
		cancel()
		return false
	}
	c.r, c.grant = c.r.WithContext(ctx), c.ticketUse.grant
	c.resumable = resumeKey == c.ticketUse.resumeKey
	return true
}

func (c *apiCall) releaseTicket() {
	if c.ticketUse != nil {
		c.gateway.tickets.release(c.ticketUse, c.resumable, time.Now())
		c.ticketUse.cancel()
	}
}

// lastPosition returns the position at which the client wants to resume its stream, or "". A page that opens a new
// EventSource cannot set Last-Event-ID, so it passes the ID in the query. Automatic reconnects then send both, and the
// header takes precedence.
func (c *apiCall) lastPosition() string {
	resumeKey, position := cutResumeKey(c.params.Get(paramLastEventID))
	if resumeKey != "" {
		c.gateway.tickets.revoke(resumeKey)
	}
	if id := c.r.Header.Get(headerLastEventID); id != "" {
		_, position = cutResumeKey(id)
	}
	return position
}

func (c *apiCall) eventPrefix(stream string) string {
	if c.ticketUse == nil {
		return stream
	}
	c.resumable = true
	return c.ticketUse.resumeKey + "." + stream
}
