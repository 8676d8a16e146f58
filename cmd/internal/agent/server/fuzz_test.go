package server

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/agent/apitest"
	"github.com/parley-mesh/parley/cmd/internal/agent/rights"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

// FuzzRequest sends arbitrary requests to the control socket's handler. A rejected request must get a Fault and must
// not reach the agent.
func FuzzRequest(f *testing.F) {
	post := func(path, body string) {
		var b bytes.Buffer
		r, err := http.NewRequest(http.MethodPost, "http://parley"+path, strings.NewReader(body))
		if err != nil || r.Write(&b) != nil {
			f.Fatal(err)
		}
		fuzzing.Add(f, b.Bytes())
	}
	post(api.PathJoin, `["10.0.0.1:7946","b"]`)
	post(api.PathTags, `{"set":{"a":"b","c":"d"},"delete":["e"]}`)
	post(api.PathKeys+"?timeout=5s", `{"do":"use","id":"1a2b3c4d"}`)
	post(api.PathSend+"?node=n&topic=t&wait=true&ttl=1s&key=k", "body")
	post(api.PathOutbox+"/n%2f1/9", "")
	post(api.PathOffer+"?service=a&endpoint=:1&session=s", "")
	post(api.PathPipe+"?node=n&timeout=1", "")
	post(api.PathTags, `{"set":`+strings.Repeat(`{"a":`, 100))
	post(api.PathTags, `{"set":`+strings.Repeat(`[`, 3000))
	post(api.PathTags, `{"x":`+strings.Repeat(`[`, 9000))
	post(api.PathTags, `{"`+strings.Repeat("\xff", 4000)+`":1}`)
	post(api.PathTags, `{"`+strings.Repeat("\x7f", 4000)+`":1}`)
	post(api.PathPublish+"?topic=t", "body")
	for _, path := range []string{api.PathInfo, api.PathMembers, api.PathEvents, api.PathProviders + "?service=a", api.PathLookup, api.PathOutbox, api.PathOutbox + "?dead=x", api.PathOutbox + "/n/1", "/v2"} {
		fuzzing.Add(f, []byte("GET "+path+" HTTP/1.1\r\nHost: x\r\n\r\n"))
	}
	fuzzing.Add(f, []byte("POST /v1"+strings.Repeat("\xab", 14_000)+" HTTP/1.1\r\nHost: x\r\n\r\n"))
	fuzzing.Add(f, []byte("GET /v1//outbox?dead="+strings.Repeat("\xd9", 9000)+" HTTP/1.1\r\nHost: x\r\n\r\n"))
	fuzzing.Add(f, []byte("GET /v1/outbox?dead="+strings.Repeat("\xd9", 9000)+" HTTP/1.1\r\nHost: x\r\n\r\n"))
	a := &apitest.Scripted{}
	routes := &Server{base: &base{agent: a, ctx: f.Context(), log: slog.New(slog.DiscardHandler)}}
	gone, cancel := context.WithCancel(context.WithValue(context.Background(), callerKey{}, localCaller{rights: rights.Owner}))
	cancel()
	f.Fuzz(func(t *testing.T, b []byte) {
		request, err := fuzzing.Request(b)
		if err != nil {
			return
		}
		var w *httptest.ResponseRecorder
		fuzzing.LibraryAllocs(t, len(b), func() {
			a.Asked, w = "", httptest.NewRecorder()
			routes.ServeHTTP(w, request().WithContext(gone)) // makes streams return immediately
		})
		if w.Code < 400 {
			return
		}
		var fault api.Fault
		if err := json.Unmarshal(w.Body.Bytes(), &fault); err != nil || fault.Message == "" || fault.Exit == 0 {
			t.Errorf("got %d with body %q, want a Fault", w.Code, w.Body)
		}
		if a.Asked != "" {
			t.Errorf("a request rejected with %d reached the agent: %s", w.Code, a.Asked)
		}
	})
}
