package api

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/internal/fuzzing"
)

// FuzzRequest gives an agent calls of any kind. What is refused is refused with a Fault, and the
// agent is not asked.
func FuzzRequest(f *testing.F) {
	post := func(path, body string) {
		var b bytes.Buffer
		r, err := http.NewRequest(http.MethodPost, "http://parley"+path, strings.NewReader(body))
		if err != nil || r.Write(&b) != nil {
			f.Fatal(err)
		}
		fuzzing.Add(f, b.Bytes())
	}
	post(pathJoin, `["10.0.0.1:7946","b"]`)
	post(pathTags, `{"set":{"a":"b","c":"d"},"delete":["e"]}`)
	post(pathKeys+"?timeout=5s", `{"do":"use","id":"1a2b3c4d"}`)
	post(pathSend+"?node=n&topic=t&wait=true&ttl=1s&key=k", "body")
	post(pathListen+"/s%2f1/9?error=no", "")
	post(pathOffer+"?service=a&endpoint=:1&session=s", "")
	post(pathPipe+"?node=n&timeout=1", "")
	post(pathTags, `{"set":`+strings.Repeat(`{"a":`, 100))
	post(pathTags, `{"set":`+strings.Repeat(`[`, 3000))
	post(pathTags, `{"x":`+strings.Repeat(`[`, 9000))
	post(pathTags, `{"`+strings.Repeat("\xff", 4000)+`":1}`)
	post(pathTags, `{"`+strings.Repeat("\x7f", 4000)+`":1}`)
	post(pathPublish+"?topic=t", "body")
	for _, path := range []string{pathInfo, pathMembers, pathEvents, pathListen + "?topic=a.*&answer=1&slots=3", pathProviders + "?service=a", pathLookup, pathOutbox + "?dead=x", pathOutbox + "/n/1", "/v2"} {
		fuzzing.Add(f, []byte("GET "+path+" HTTP/1.1\r\nHost: x\r\n\r\n"))
	}
	fuzzing.Add(f, []byte("POST /v1"+strings.Repeat("\xab", 14_000)+" HTTP/1.1\r\nHost: x\r\n\r\n"))
	fuzzing.Add(f, []byte("GET /v1//outbox?dead="+strings.Repeat("\xd9", 9000)+" HTTP/1.1\r\nHost: x\r\n\r\n"))
	fuzzing.Add(f, []byte("GET /v1/outbox?dead="+strings.Repeat("\xd9", 9000)+" HTTP/1.1\r\nHost: x\r\n\r\n"))
	a := &scripted{}
	routes := &Server{door: &door{agent: a, log: slog.New(slog.DiscardHandler)}}
	gone, cancel := context.WithCancel(context.Background())
	cancel()
	f.Fuzz(func(t *testing.T, b []byte) {
		request, err := fuzzing.Request(b)
		if err != nil {
			return
		}
		var w *httptest.ResponseRecorder
		fuzzing.LibraryAllocs(t, len(b), func() {
			a.asked, w = "", httptest.NewRecorder()
			routes.ServeHTTP(w, request().WithContext(gone)) // streams end at once
		})
		if w.Code < 400 {
			return
		}
		var fault Fault
		if err := json.Unmarshal(w.Body.Bytes(), &fault); err != nil || fault.Message == "" || fault.Exit == 0 {
			t.Errorf("%d with %q", w.Code, w.Body)
		}
		if a.asked != "" {
			t.Errorf("%d, and the agent was asked to %s", w.Code, a.asked)
		}
	})
}

// FuzzFile: what another node says of a file keeps it in its directory.
func FuzzFile(f *testing.F) {
	fuzzing.Add(f, []byte(`{"name":"a","size":7,"modified":"2026-01-02T03:04:05.000000006Z"}`+"\n"))
	fuzzing.Add(f, []byte(`{"name":"../a","size":-1}`+"\n"))
	fuzzing.Add(f, []byte(`{"NAME":"a\u002fb"}`+"\n"))
	fuzzing.Add(f, []byte(`{"`+strings.Repeat("\x96", 4000)+`":1}`+"\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		var file File
		var err error
		fuzzing.LibraryAllocs(t, len(b), func() {
			file = File{}
			if err = ReadLine(bufio.NewReader(bytes.NewReader(b)), &file); err == nil {
				err = file.Check()
			}
		})
		if err != nil {
			return
		}
		if path := filepath.Join("/files", file.Name); filepath.Dir(path) != filepath.FromSlash("/files") || filepath.Base(path) != file.Name {
			t.Errorf("%q would be written to %s", file.Name, path)
		}
		if _, err := file.Modified.MarshalJSON(); err != nil {
			return // package time reads zone offsets that it does not write
		}
		var line bytes.Buffer
		var again File
		if err := WriteLine(&line, file); err != nil {
			t.Fatal(err)
		}
		if err := ReadLine(bufio.NewReader(&line), &again); err != nil || again.Name != file.Name || again.Size != file.Size || !again.Modified.Equal(file.Modified) {
			t.Errorf("%+v, and then %+v, %v", file, again, err)
		}
	})
}
