//go:build integration

package released

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// Every released command, flag and environment variable must still exist. Flags are checked by passing them to the
// parser, which rejects an unknown flag even with --help. Searching the help text for flags would be unreliable: it
// omits hidden flags, and its examples may mention a removed flag.
func TestCommandsFlagsAndVariablesStillExist(t *testing.T) {
	t.Parallel()
	m, word := harness.NewMachine(t), regexp.MustCompile(`\w+`)
	var lostCommands, lostFlags, lostVariables []string
	for _, line := range lines(latest.file(t, "verbs.txt")) {
		command, names, _ := strings.Cut(line, ":")
		var flags, variables []string
		for name := range strings.FieldsSeq(names) {
			if strings.HasPrefix(name, "-") {
				flags = append(flags, name)
			} else {
				variables = append(variables, name)
			}
		}

		help, accepted := helpOf(m, command, flags...)
		if !accepted {
			if help, accepted = helpOf(m, command); !accepted {
				lostCommands = append(lostCommands, command)
				continue
			}
			for _, flag := range flags {
				if _, accepted := helpOf(m, command, flag); !accepted {
					lostFlags = append(lostFlags, command+" "+flag)
				}
			}
		}
		if command == "" { // the global variables are listed in "parley help config"
			help += m.Parley("help", "config").End(0)
		}
		for _, name := range missing(variables, word.FindAllString(help, -1)) {
			lostVariables = append(lostVariables, command+" "+name)
		}
	}
	checkBreaks(t, "command", lostCommands)
	checkBreaks(t, "flag", lostFlags)
	checkBreaks(t, "variable", lostVariables)
}

// helpOf returns the help of a command, and reports whether the program accepts the command with the given flags.
func helpOf(m *harness.Machine, command string, flags ...string) (help string, accepted bool) {
	args := append(strings.Fields(command), "--help")
	for _, flag := range flags {
		args = append(args, flag+"=1")
	}
	p := m.Parley(args...)
	accepted = p.Wait() == 0
	return p.Out(), accepted
}

// During an upgrade, the released command talks to the current agent. Each route is called with an unknown parameter.
// If the route exists, the agent rejects that parameter by name, and does nothing else.
func TestSocketRoutes(t *testing.T) {
	t.Parallel()
	const parameter = "no-such-parameter"
	m := harness.NewMachine(t)
	m.Agent("node1")
	socket := &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", socketOf(m, "node1"))
		},
	}
	placeholder := regexp.MustCompile(`\{\w+\}`)
	var lost []string
	for _, route := range lines(latest.file(t, "socket.txt")) {
		method, path, _ := strings.Cut(placeholder.ReplaceAllString(route, "1"), " ")
		request, err := http.NewRequestWithContext(t.Context(), method, "http://agent"+path+"?"+parameter, nil)
		check(t, err)
		response, err := socket.RoundTrip(request)
		check(t, err)
		body, err := io.ReadAll(response.Body)
		check(t, errors.Join(err, response.Body.Close()))
		if !strings.Contains(string(body), parameter) {
			lost = append(lost, route)
		}
	}
	checkBreaks(t, "route", lost)
}

// The gateway's own tests check it against its OpenAPI document. This test checks that the current document still
// contains everything in the released document.
func TestHTTPRoutes(t *testing.T) {
	t.Parallel()
	m, token := harness.NewMachine(t), strings.Repeat("0123456789abcdef", 4)
	check(t, os.WriteFile(filepath.Join(m.Dir, "token"), []byte(token), 0o600))
	a := m.Agent("node1", "--http", "127.0.0.1:0", "--http-token-file", "token")
	url := a.Parley("info", "--json").Await(`(http://127\.0\.0\.1:\d+)\D`)[1]
	request, err := http.NewRequestWithContext(t.Context(), "GET", url+"/v1/openapi.json", nil)
	check(t, err)
	request.Header.Set("Authorization", "Bearer "+token)
	request.Close = true
	response, err := http.DefaultClient.Do(request)
	check(t, err)
	defer response.Body.Close()

	var current, released map[string]any
	check(t, json.NewDecoder(response.Body).Decode(&current))
	check(t, json.Unmarshal(latest.file(t, "openapi.json"), &released))
	checkBreaks(t, "openapi", missing(surface(released), surface(current)))
}

// surface lists the routes, parameters, JSON keys, types and codes of an OpenAPI document. It omits descriptions,
// examples and error responses.
func surface(doc map[string]any) []string {
	names := make(map[string]bool)
	var walk func(path, key string, v any)
	walk = func(path, key string, v any) {
		switch v := v.(type) {
		case map[string]any:
			for k, member := range v {
				prose := key != "properties" && slices.Contains([]string{"description", "summary", "example", "examples"}, k)
				if !prose && (key != "responses" || k < "400") {
					walk(path+" "+k, k, member)
				}
			}
		case []any:
			for _, element := range v {
				walk(path+frameType(element), key, element)
			}
		default:
			names[fmt.Sprint(path, " ", v)] = true
		}
	}
	walk("", "", doc["paths"])
	walk("", "", doc["components"])
	return slices.Sorted(maps.Keys(names))
}

// frameType returns a space followed by the frame type that a schema describes, or "" for other schemas. With the type
// in the path, a field that is removed from one frame type is detected even if another type still has it.
func frameType(schema any) string {
	for _, key := range []string{"properties", "type", "const"} {
		object, _ := schema.(map[string]any)
		schema = object[key]
	}
	if name, ok := schema.(string); ok {
		return " " + name
	}
	return ""
}
