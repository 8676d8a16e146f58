package server

import (
	"encoding/json"
	"net/url"
	"strings"
	"testing"
	"time"
)

func (r *rig) ticketFor(query string, headers ...string) string {
	r.t.Helper()
	var got struct{ Ticket string }
	if err := json.Unmarshal([]byte(r.do("POST", "/v1/tickets?"+query, "", headers...).body), &got); err != nil {
		r.t.Fatal(err)
	}
	return got.Ticket
}

func TestTicketResumesItsStream(t *testing.T) {
	t.Parallel()
	const noToken = "Authorization"
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.resume = time.Hour })
	path := "/v1/topics/home/hall?ticket=" + r.ticketFor("scope=subscribe+home/hall")
	s := r.stream(path, noToken)
	r.agent.records <- message(1, "one")
	id := s.expect("message", `"one"`)
	s.close()
	r.agent.records <- message(2, "two")

	refused := func(what, path, id string) {
		t.Helper()
		if got := r.do("GET", path, "", noToken, "Last-Event-ID: "+id); got.status != 401 {
			t.Errorf("%s: got %d %s, want 401", what, got.status, got.body)
		}
	}
	_, position := cutResumeKey(id)
	refused("a reader of the logs", path, "")
	refused("an id of a client with the token", path, position)
	refused("a wrong resume key", path, "A"+id)
	refused("another topic", strings.Replace(path, "hall", "safe", 1), id)

	s = r.stream(path, noToken, "Last-Event-ID: "+id)
	s.expect("message", `"two"`)

	// The browser may notice a dead connection before the gateway does.
	next := r.stream(path, noToken, "Last-Event-ID: "+id)
	next.expect("message", `"two"`)
	if e, ok := s.next(); ok {
		t.Errorf("the earlier connection delivered %+v, want it closed", e)
	}
	next.close()

	r.stream("/v1/topics/home/hall?ticket="+r.ticketFor("scope=subscribe+home/hall")+"&last_event_id="+url.QueryEscape(id), noToken).expect("message", `"two"`)
	refused("a resume key that was in a URL", path, id)
}

func TestUsedTicketsAreBounded(t *testing.T) {
	all, now := newTickets(2, time.Minute), time.Now()
	var tickets, resumeKeys []string
	for range 3 {
		now = now.Add(time.Second)
		ticket, _, _ := all.issue(lasting, now)
		use := all.redeem(ticket, "/", "", now, nil)
		all.release(use, true, now)
		tickets, resumeKeys = append(tickets, ticket), append(resumeKeys, use.resumeKey)
	}
	if all.redeem(tickets[0], "/", resumeKeys[0], now, nil) != nil {
		t.Error("the oldest of three still resumes")
	}
	if all.redeem(tickets[1], "/", resumeKeys[1], now.Add(resumeKeyLife), nil) != nil {
		t.Error("an expired ticket resumes")
	}
	if all.redeem(tickets[2], "/", resumeKeys[2], now.Add(resumeKeyLife-1), nil) == nil {
		t.Error("a ticket does not resume before it expires")
	}
}
