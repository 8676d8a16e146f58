package cli_test

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"testing"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/apitest"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/testutil/testwait"
	"github.com/parley-mesh/parley/test/interop/clients"
)

// rawFunc sends d with the raw options of c.
type rawFunc func(c apitest.OptionCase, d api.Delivery) report

// inexpressible is reported by a typed entry point that cannot express an option value, such as an empty duration.
var inexpressible = report{exit: -2}

var jobID = regexp.MustCompile(`/\d{19}$`)

// checkRawOptions runs the shared option cases against one entry point.
func checkRawOptions(t *testing.T, m *mesh, entryPoint string, send rawFunc) {
	for _, c := range apitest.OptionCases(t) {
		t.Run(c.Kind+" with "+c.Name+"/"+entryPoint, func(t *testing.T) {
			d := api.Delivery{Kind: c.Kind, Node: c.Node, Topic: "job", Body: []byte(t.Name())}
			r := send(c, d)
			got := apitest.Accepted
			switch {
			case r == inexpressible:
				t.Skip("the entry point's types cannot express the value")
			case r.exit == api.ExitCode(api.CodeUsage):
				got = apitest.Rejected
			case r.exit != 0:
				t.Fatalf("unexpected failure: %+v", r)
			case jobID.MatchString(r.body):
				got = apitest.Job
			}
			if want := c.WantAt(entryPoint); got != want {
				t.Fatalf("got %s, want %s: %+v", got, want, r)
			}
			if got != apitest.Rejected {
				testwait.For(t, "the message arrives", func() bool { return m.receivers(d.Body) != "" })
			} else if nodes := m.receivers(d.Body); nodes != "" {
				t.Errorf("the rejected message reached %s", nodes)
			}
		})
	}
}

func rawValues(c apitest.OptionCase) url.Values {
	values := make(url.Values)
	for name, value := range c.Options {
		values.Set(name, fmt.Sprint(value))
	}
	return values
}

func (m *mesh) rawCommand(c apitest.OptionCase, d api.Delivery) report {
	args := commandLine("", d, rawValues(c), testwait.Limit, "--json", "--socket", m.info.Socket)
	got := reportOfCommand(m.ctx, d.Body, args...)
	var stored api.Stored
	_ = json.Unmarshal([]byte(got.body), &stored) // only a stored message has an ID
	got.body = stored.ID
	return got
}

func (m *mesh) rawGateway(c apitest.OptionCase, d api.Delivery) report {
	return m.post(m.ctx, d, rawValues(c), testwait.Limit)
}

func (m *mesh) rawFrame(c apitest.OptionCase, d api.Delivery) report {
	return m.reportOfFrame(m.ctx, c.Frame(map[string]any{"topic": d.Topic, "timeout": testwait.Limit.String(), "body_base64": d.Body}))
}

func rawClient(caller *clients.Caller) rawFunc {
	return func(c apitest.OptionCase, d api.Delivery) report {
		options := maps.Clone(c.Options)
		for _, name := range []string{"ttl", "delay"} { // the clients take durations as numbers
			text, _ := options[name].(string)
			if duration, err := time.ParseDuration(text); err == nil {
				options[name] = duration
			}
		}
		call := clients.MethodCall{Method: d.Kind, Node: d.Node, Topic: d.Topic, Body: d.Body, Timeout: testwait.Limit, Options: options}
		return reportOfClient(caller, call)
	}
}
