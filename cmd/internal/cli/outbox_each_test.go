package cli_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path"
	"sync/atomic"
	"testing"

	"github.com/parley-mesh/parley/internal/control/api"
)

func retryArgs(receiver string, n int) []string {
	args := []string{"outbox", "retry", "--json", "--timeout", "1m"}
	for i := range n {
		args = append(args, fmt.Sprint(receiver, "/", i+1))
	}
	return args
}

func TestRetriesOverlapAndPrintInOrder(t *testing.T) {
	var out, want bytes.Buffer
	overtaken := make(chan struct{})
	exit := runAgainst(t, func(w http.ResponseWriter, r *http.Request) {
		switch path.Base(r.URL.Path) {
		case "1":
			<-overtaken
		case "50":
			close(overtaken)
		}
		io.WriteString(w, `"@w/999"`)
	}, &out, retryArgs("@w", 200)...)
	for i := range 200 {
		fmt.Fprintf(&want, `{"id":"@w/999","was":"@w/%d"}`+"\n", i+1)
	}
	if exit != 0 || out.String() != want.String() {
		t.Errorf("got exit %d, want 0 and the results in argument order:\n%s", exit, &out)
	}
}

func TestRetriesForANodeKeepTheirOrder(t *testing.T) {
	var calls atomic.Int32
	exit := runAgainst(t, func(w http.ResponseWriter, r *http.Request) {
		if n := fmt.Sprint(calls.Add(1)); path.Base(r.URL.Path) != n {
			t.Errorf("call %s is for %s", n, r.URL.Path)
		}
		io.WriteString(w, `"n/999"`)
	}, io.Discard, retryArgs("n", 100)...)
	if exit != 0 {
		t.Errorf("got exit %d, want 0", exit)
	}
}

func TestRetriesStopWithoutAnAgent(t *testing.T) {
	var calls atomic.Int32
	exit := runAgainst(t, func(http.ResponseWriter, *http.Request) {
		calls.Add(1)
		panic(http.ErrAbortHandler)
	}, io.Discard, retryArgs("@w", 200)...)
	if exit != 2 || calls.Load() > 64 {
		t.Errorf("got exit %d after %d calls, want 2 after at most 64", exit, calls.Load())
	}
}

func TestSocketGroupControlsJobs(t *testing.T) {
	for _, c := range []struct {
		action, call, state string
		succeeds            bool
	}{
		{"rm", "DELETE /v1/jobs/n/1", "cancelled", true},
		{"rm", "DELETE /v1/jobs/n/1", "done", false},
		{"retry", "POST /v1/jobs/n/1/retry", "waiting", true},
	} {
		exit := runAgainst(t, func(w http.ResponseWriter, r *http.Request) {
			if r.Method+" "+r.URL.Path != c.call {
				w.WriteHeader(http.StatusForbidden)
				_ = json.NewEncoder(w).Encode(api.NewFault(api.CodeForbidden, "", "permission denied", nil))
				return
			}
			fmt.Fprintf(w, `{"id":"n/1","state":%q}`, c.state)
		}, io.Discard, "outbox", c.action, "n/1")
		if (exit == 0) != c.succeeds {
			t.Errorf("%+v: got exit %d", c, exit)
		}
	}
}
