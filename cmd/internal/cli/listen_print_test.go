package cli

import (
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/hub"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/handler/runner"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/fuzzing"
)

func TestPlainJSONCoversEveryField(t *testing.T) {
	if n := reflect.TypeFor[api.MessageJSON]().NumField(); n != 16 {
		t.Errorf("api.MessageJSON has %d fields, want 16; add the new ones to appendPlainJSON", n)
	}
}

// FuzzPlainJSON compares the fast path for printing a message with the general path.
func FuzzPlainJSON(f *testing.F) {
	fuzzing.Add(f, []byte(`publish|7|node1|10.0.0.5:1|@g|a.b|{"x":"\\ <&>"}`))
	fuzzing.Add(f, []byte("||||||"))
	fuzzing.Add(f, []byte("send|\"|n|||t|\x7f\u202e\n"))
	f.Fuzz(func(t *testing.T, b []byte) {
		p := strings.SplitN(string(b)+"||||||", "|", 7)
		m := api.Message{
			Time: time.Unix(1e9, int64(len(b)%3)*1000), Proven: len(b)%2 == 0, Plain: len(b)%7 == 0, Attempt: len(b) % 5, WantsResult: len(b)%3 == 0,
			Kind: p[0], ID: p[1], JobID: p[4], From: p[2], Remote: p[3], Group: p[4], Topic: p[5], Body: []byte(strings.TrimRight(p[6], "|")),
		}
		var got, want strings.Builder
		_ = messagePrinter(&command.Invocation{Console: &command.Console{Stdout: &got}}, true, maxLoggedBody)(m)
		_ = (&command.Console{Stdout: &want}).PrintJSON(m.JSON())
		if got.String() != want.String() {
			t.Errorf("got  %swant %s", &got, &want)
		}
	})
}

func TestBodyIsWholeIfPrintingHandlesIt(t *testing.T) {
	body := strings.Repeat("x", api.MaxMessage)
	for _, c := range []struct {
		spec    runner.Spec
		isWhole bool
	}{{runner.Spec{}, true}, {runner.Spec{Subscribes: true}, true}, {runner.Spec{Watch: true}, false}, {runner.Spec{Line: "cat"}, false}} {
		var got strings.Builder
		print, _ := new(followOptions).printer(&command.Invocation{Console: &command.Console{Stdout: &got}}, c.spec)
		if err := print(api.Message{Body: []byte(body)}); err != nil || strings.Contains(got.String(), body) != c.isWhole {
			t.Errorf("%+v: printed %d bytes, %v; want the whole body: %v", c.spec, got.Len(), err, c.isWhole)
		}
	}
}

func TestAgentPrintsByDefaultOnlyOnATerminal(t *testing.T) {
	for isTerminal, want := range map[bool]hub.Print{true: hub.PrintTerminal, false: hub.PrintOff} {
		if got, err := printMode("auto", isTerminal); got != want || err != nil {
			t.Errorf("terminal %v: got %v, %v; want %v", isTerminal, got, err, want)
		}
	}
}
