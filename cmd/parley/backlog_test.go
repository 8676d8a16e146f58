//go:build integration && unix

package main

import "testing"

func TestGroupsShowStoredJobs(t *testing.T) {
	h := newHost(t)
	one := h.agent("web1", "--data-dir", h.dataDir("web1"))
	h.agent("web2", "--join", one.addr, "--data-dir", h.dataDir("web2"))
	h.env = append(h.env, "PARLEY_AGENT=web1")
	h.storesJob("@video", "a")
	h.storesJob("--agent", "web2", "@video", "b")
	h.storesJob("--delay", "1d", "@video", "c")
	h.storesJob("--ttl", "1ms", "@video", "d")

	h.eventuallyShows(`OLDEST\n@video +0 +2 +1 +0 +1 +\w+s\n`, "groups")
	h.eventuallyShows(`^{"group":"@video","jobs":{"waiting":2,"delayed":1,"running":0,"dead":1,"oldest_seconds":[\d.]+}}\n$`, "groups", "--json", "--join", one.addr)
	if r := h.do("groups", "@video"); r.code != 3 || !matches(`@video +0 `, r.out) {
		t.Errorf("group without members: got %+v, want exit code 3 and a row for @video", r)
	}

	h.listen("web2", "--group", "video", "--parallel", "1", "--exec", untilReleased)
	h.eventuallyShows(`"node":"web2","slots":1,.*"jobs":{"waiting":1,"delayed":1,"running":1,`, "groups", "--json", "@video")
	h.script("release", "")
}

func TestSendReportsTheStartTime(t *testing.T) {
	h := newHost(t)
	h.agent("web1", "--data-dir", h.dataDir("web1"), "--http", "127.0.0.1:0")
	for _, delay := range []string{"1d12h30m", "5m"} { // the second call finds the first job
		h.shows(`the job starts in 36h`, "send", "--outbox", "--idempotency-key", "k", "--delay", delay, "@w", "x")
	}
	h.shows(`^stored as .*\nwarning: the start time 2001-09-09T01:46:40Z is in the past.*counts from now\n@w/`,
		"send", "--outbox", "--at", "@1000000000", "--ttl", "1h", "@w", "x")
	h.fails(1, []string{"does not exist"}, "send", "--outbox", "--at", "2031-02-30T09:30:00Z", "@w", "x")
	h.httpOf("web1").call(202, "is in the past", "POST", "/v1/nodes/@w/outbox?at=1000000000&ttl=1d", "x")
}
