//go:build unix

package runner

import (
	"bytes"
	"strings"
	"testing"
	"time"
)

func TestScriptNeedNotReadItsInput(t *testing.T) {
	t.Parallel()
	a := new(testAgent)
	s := Script{Line: `echo "out $A"; printf err >&2`, Env: []string{"A=1"}, Log: a.log}
	largerThanAPipe := bytes.Repeat([]byte("{}\n"), 1<<20)
	if err := s.Run(t.Context(), largerThanAPipe); err != nil || !a.hasLogged("out 1") || !a.hasLogged("err") {
		t.Errorf("got %v and the log %q, want both outputs logged", err, a.lines)
	}
}

func TestScriptErrors(t *testing.T) {
	t.Parallel()
	for want, s := range map[string]*Script{
		"no disk (exit status 3)":      {Line: "cat >&2; exit 3"},
		"./missing does not exist":     {Line: "./missing"},
		"exceeded its timeout of 10ms": {Line: "sleep 600", Timeout: 10 * time.Millisecond},
	} {
		s.Log = func(string) {}
		if err := s.Run(t.Context(), []byte("no disk")); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want %q", s.Line, err, want)
		}
	}
}
