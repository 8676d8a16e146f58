package server

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/control/frame"
)

// frames exercises every type of websocket frame in both directions.
func (w *specChecker) frames() {
	t, a := w.rig.t, w.agent
	t.Helper()
	resp := w.response("GET /v1/ws", http.StatusSwitchingProtocols)
	if frames := fmt.Sprint(resp["x-frames"]); !strings.Contains(frames, "ClientFrame") || !strings.Contains(frames, "ServerFrame") {
		t.Errorf("got x-frames %s, want ClientFrame and ServerFrame", frames)
	}
	c := w.dial("/v1/ws")
	defer c.CloseNow()
	send := func(frame string) {
		t.Helper()
		w.valid("ClientFrame", []byte(frame))
		c.send(frame)
	}
	expect := func(kind string) {
		t.Helper()
		_, data, err := c.Read(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		w.valid("ServerFrame", data)
		var f struct{ Type string }
		if err := json.Unmarshal(data, &f); err != nil || f.Type != kind {
			t.Errorf("got frame %s, want type %s", data, kind)
		}
	}
	send(`{"type":"hello","ref":0,"raw":false,"pings":false,"marks":true,"lanes":true,"results":true,"outputs":true,"goodbye":true,"unordered":false,"language":"python"}`)
	expect("welcome")
	ping := frame.FromAgent{Type: frame.TypePing} // a real one takes seconds
	w.valid("ServerFrame", ping.Append(nil))
	goodbye := frame.FromAgent{Type: frame.TypeGoodbye} // a real one would close the session
	w.valid("ServerFrame", goodbye.Append(nil))
	rejected := frame.FromAgent{Type: frame.TypeFault, Error: &api.Fault{Code: api.CodeBusy, Message: "why"}, WindowFull: true}
	w.valid("ServerFrame", rejected.Append(nil))

	const acknowledged = `"node":"@g","owner":"o","idempotent":true,"wait":true,"key":"k","ttl":"1m"`
	for kind, options := range map[string]string{
		"send": acknowledged, "request": acknowledged,
		"push":      `"node":"@g","owner":"o","wait":true`,
		"outbox":    `"node":"@g","key":"k","ttl":"1m","once":true,"force":true,"result":true,"delay":"1s","attempts":1`,
		"broadcast": `"reliable":true,"alive":true,"to":"@web"`,
		"publish":   `"acked":true,"keep":true,"require":true`,
	} {
		for _, body := range []string{`"body":"x"`, `"body_base64":"/w=="`} {
			send(`{"type":"` + kind + `","ref":"1","topic":"t","headers":{"a":"b"},"timeout":"1s",` + options + "," + body + `}`)
			expect("result")
		}
	}
	send(`{"type":"publish","ref":1,"topic":"t"}`)
	expect("result")
	a.reply = []byte("text")
	send(`{"type":"request","node":"n"}`)
	expect("result")
	a.setErr(api.NewFault(api.CodeNoReply, api.Unknown, "why", nil))
	send(`{"type":"send","ref":1,"node":"@g"}`)
	expect("fault")
	send(`{"type":"push","node":"n"}`)
	send(`{"type":"flush","ref":2,"kind":"push","node":"n"}`)
	expect("fault")
	expect("result")
	a.setErr(nil)

	w.mapFrames(send, expect)
	w.jobFrames(send, expect)
	w.queryFrames(send, expect)

	// An open event stream reads from the current channel, so these listeners need a separate one.
	records := make(chan api.ListenerEvent)
	defer a.feed(a.feed(records))
	send(`{"type":"subscribe","ref":3,"topic":"t.*","group":"@g","answer":true,"slots":3,"limit":9}`)
	expect("attached")
	headers, _ := api.ParseHeaders([]string{"a=b"})
	for seq, body := range []string{"text", "\xff"} {
		streamed := api.Message{Kind: api.KindPublish, From: "node2", Proven: true, Topic: "t.1", Headers: headers, Body: []byte(body)}
		records <- api.ListenerEvent{Type: api.ListenerMessage, Seq: uint64(seq), Message: &streamed}
		expect("message")
	}
	records <- api.ListenerEvent{Type: api.ListenerMark, Seq: 2}
	expect("mark")
	send(`{"type":"drain","ref":3,"declined":true}`)
	send(`{"type":"cancel","ref":3}`)
	expect("end")
	send(`{"type":"listen","ref":4,"topics":["t.*"],"groups":["@g"],"answer":true,"watch":false,"resume":"0123456789abcdef","held":["id"],"timeout":"1m","slots":3,"limit":9}`)
	expect("attached")
	records <- api.ListenerEvent{Type: api.ListenerAttached, ListenerID: "session", Agent: "node1", Warning: "why"}
	expect("attached")
	awaited := message(1, "x")
	awaited.Message.Deadline = time.Now().Add(time.Minute)
	awaited.Message.Lane = 1
	records <- awaited
	expect("message")
	send(`{"type":"answer","ref":4,"seq":1,"body":"x"}`)
	send(`{"type":"answer","ref":4,"seq":1,"body_base64":"/w=="}`)
	send(`{"type":"answer","ref":4,"seq":1,"error":"no","not_now":true,"never":false,"delay":"1s","no_result":false}`)
	records <- api.ListenerEvent{Type: api.ListenerCancel, Seq: 1, Reason: "why"}
	expect("cancel")
	records <- api.ListenerEvent{Type: api.ListenerLagged, Lost: 1}
	expect("lagged")
	close(records)
	expect("end")
}

// mapFrames exercises the frames for maps. The fake agent has no maps, so the test constructs the successful
// responses itself.
func (w *specChecker) mapFrames(send, expect func(string)) {
	send(`{"type":"maps","ref":1}`)
	expect("result")
	for _, fields := range []string{
		`"map_get","key":"k"`, `"map_delete","key":"k"`, `"map_list","prefix":"k"`, `"map_watch","prefix":"k","again":false`,
		`"map_set","key":"k","body":"1","default":true`, `"map_set","key":"k","body_base64":"MQ=="`,
		`"map_hold","key":"k","body":"1"`, `"map_hold","key":"k","body_base64":"MQ=="`,
	} {
		send(`{"type":` + fields + `,"ref":1,"map":"m","timeout":"1s","wait":true}`)
		expect("fault")
	}
	valid := func(f frame.FromAgent, value []byte) {
		f.Ref = frame.NumberRef(1)
		w.valid("ServerFrame", f.AppendValue(nil, value, false))
	}
	behind := api.MapState{Sync: api.SyncBehind, Warning: "why"}
	valid(frame.FromAgent{Type: frame.TypeResult, Maps: []api.MapInfo{{Name: "m", Owned: true, MaxAge: "1h", MapState: behind}}}, nil)
	valid(frame.FromAgent{Type: frame.TypeAttached, Node: "n", Sync: api.SyncAlone}, nil)
	valid(frame.FromAgent{Type: frame.TypeReady}, nil)
	valid(frame.FromAgent{Type: frame.TypeEntry, Key: new(""), Deleted: true}, nil)
	valid(frame.FromAgent{Type: frame.TypeEntry, Key: new("k"), Error: &api.Fault{Code: api.CodeTooLarge, Message: "why"}}, nil)
	for _, value := range []string{"1", "\"\xff\""} {
		valid(frame.FromAgent{Type: frame.TypeResult, Sync: behind.Sync, Warning: behind.Warning, Found: true}, []byte(value))
		valid(frame.FromAgent{Type: frame.TypeEntry, Key: new("k"), Seq: 1}, []byte(value))
	}
}
