package server

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

func TestEvents(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	s := r.stream("/v1/events")
	m := api.Member{Name: "node2", Status: "alive"}
	r.agent.events <- api.Event{Type: "joined", Time: time.Now(), Member: &m}
	r.agent.events <- api.Event{Type: "lagged", Time: time.Now(), Lost: 7}
	r.agent.events <- api.Event{Type: "failed", Time: time.Now(), Member: &m}
	ids := map[string]bool{}
	for _, want := range []string{"joined", "lagged", "failed"} {
		e, ok := s.next()
		if !ok || e.name != want || !strings.Contains(e.data, `"type":"`+want+`"`) {
			t.Fatalf("%+v, want %s", e, want)
		}
		if want == "lagged" && (!strings.Contains(e.data, `"lost":7`) || strings.Contains(e.data, "member")) {
			t.Errorf("got %+v, want lost = 7 and no member", e)
		}
		ids[e.id] = true
	}
	if len(ids) != 3 || r.g.Stats().StreamsLost != 7 {
		t.Errorf("got IDs %v and %+v, want 3 IDs and StreamsLost = 7", ids, r.g.Stats())
	}
	r.agent.ended = api.NewFault(api.CodeUnreachable, "", "the agent is shutting down", nil)
	close(r.agent.events)
	e, ok := s.next()
	if !ok || e.name != "fault" || !strings.Contains(e.data, `{"code":"agent_unreachable"`) {
		t.Errorf("got last event %+v, want an agent_unreachable fault", e)
	}
	if _, ok := s.next(); ok {
		t.Error("an event follows the fault")
	}
}

func TestMessages(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	s := r.stream("/v1/messages?topic=orders.*&topic=alerts&watch=true")
	testwait.For(t, "it listens", func() bool { return len(r.agent.recordedCalls()) == 1 })
	if got := r.agent.recordedCalls()[0]; got != "listen {Topics:[orders.* alerts] Answer:false Slots:0 Paused:false Limit:0 Watch:true Groups:[] Timeout:0s Resume: Held:[] ReturnTime:0s IsRemote:false NoAnswers:true Lanes:false Process:<nil> Sink:<nil>}" {
		t.Errorf("got agent call %s, want a watching listener for orders.* and alerts", got)
	}
	for i, body := range []string{"hello\n\ndata: not ours\nid: 9", "\xff", ""} {
		r.agent.records <- message(uint64(i+1), body)
		e, ok := s.next()
		var heard api.MessageJSON
		if err := json.Unmarshal([]byte(e.data), &heard); err != nil || !ok || e.name != "message" || heard.From != "node2" || heard.Size != len(body) {
			t.Fatalf("got %+v, %v; want a message from node2", e, err)
		}
		if body == "\xff" && *heard.Base64 != "/w==" || body != "\xff" && *heard.Body != body {
			t.Errorf("body %q arrived as %s", body, e.data)
		}
		if got := <-r.agent.answers; got != strings.Replace(`session N "" ""`, "N", string(rune('1'+i)), 1) {
			t.Errorf("got answer %s, want an empty answer to message %d", got, i+1)
		}
	}
	r.agent.records <- api.ListenerEvent{Type: api.ListenerCancel, Seq: 2}
	r.agent.records <- api.ListenerEvent{Type: api.ListenerLagged, Lost: 3}
	if e, _ := s.next(); e.name != "lagged" || !strings.Contains(e.data, `"lost":3`) {
		t.Errorf("got %+v, want a lagged event with lost = 3", e)
	}
}

func TestResumedStreamReportsAPossibleGap(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for _, path := range []string{"/v1/events", "/v1/messages"} {
		s := r.stream(path, "Last-Event-ID: ABCDEFGH-7")
		if e, ok := s.next(); !ok || e.name != "lagged" || strings.Contains(e.data, "lost") || strings.HasPrefix(e.id, "ABCDEFGH") {
			t.Errorf("%s: got %+v, want a lagged event with a new ID and no count", path, e)
		}
	}
}

func TestKeepalive(t *testing.T) {
	t.Parallel()
	r := newRig(t, func(_ *HTTPConfig, l *limits) { l.alive = 5 * time.Millisecond })
	s := r.stream("/v1/events")
	for n := 0; n < 5; {
		if !s.lines.Scan() {
			t.Fatal("the stream ended")
		}
		if s.lines.Text() == ":" {
			n++
		}
	}
}

func TestDisconnectOfIdleStreamIsNoticed(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for range 3 {
		r.stream("/v1/events").close()
	}
	c := r.raw("GET /v1/messages HTTP/1.1\r\n" + auth + "\r\n")
	testwait.For(t, "it listens", func() bool { return len(r.agent.recordedCalls()) == 1 })
	c.Close()
	testwait.For(t, "all are gone", func() bool { return r.g.Stats().Streams == 0 })
	if r.g.Stats().StreamsCutOff != 0 {
		t.Errorf("got %+v, want no stream cut off", r.g.Stats())
	}
}

// Without an ID, a client would reconnect as a new client and never learn of the gap.
func TestStreamBeginsWithAnID(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	for _, path := range []string{"/v1/events", "/v1/messages"} {
		s, id := r.stream(path), false
		for s.lines.Scan() && s.lines.Text() != "" {
			id = id || strings.HasPrefix(s.lines.Text(), "id: ")
		}
		if !id {
			t.Errorf("%s: the first block has no ID", path)
		}
	}
}
