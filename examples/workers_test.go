//go:build integration

package examples

import "testing"

// The Go worker takes over from the shell worker.
func TestWorkers(t *testing.T) {
	ex := newExample(t, "workers")
	ex.Env = append(ex.Env, "PARLEY_CLUSTER=", "PARLEY_PROFILE=lan")
	handledBy := func(member string) {
		t.Helper()
		request := ex.Parley("request", "--wait", "@workers", "hello")
		if got := request.End(0); got != "HELLO" {
			t.Errorf("got the reply %q, want HELLO", got)
		}
		request.Await("handled by " + member)
	}
	shell := ex.Parley("listen", "--wait", "--group", "workers", "--exec", "tr a-z A-Z")
	w1 := ex.Agent("w1")
	handledBy("w1")
	shell.Interrupt()
	shell.End(0)
	w2 := ex.Run("w2", w1.Addr)
	handledBy("w2")
	w2.Interrupt()
	w2.End(0)
}
