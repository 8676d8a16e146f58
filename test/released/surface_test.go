//go:build integration

package released

import (
	"encoding/json"
	"fmt"
	"maps"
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
	flags, variables := make(map[string][]string), make(map[string][]string) // by command, merged across all releases
	for _, r := range releases {
		for line := range strings.Lines(string(r.file(t, "verbs.txt"))) {
			verb, names, _ := strings.Cut(line, ":")
			flags[verb] = append(flags[verb], "--help")
			for name := range strings.FieldsSeq(names) {
				if strings.HasPrefix(name, "-") {
					flags[verb] = append(flags[verb], name+"=1")
				} else {
					variables[verb] = append(variables[verb], name)
				}
			}
		}
	}
	word := regexp.MustCompile(`\w+`)
	for _, verb := range slices.Sorted(maps.Keys(flags)) {
		t.Run(verb, func(t *testing.T) {
			help := harness.NewMachine(t).Parley(append(strings.Fields(verb), flags[verb]...)...).End(0)
			if verb == "" { // the global variables are listed in "parley help config"
				help += harness.NewMachine(t).Parley("help", "config").End(0)
			}
			words := word.FindAllString(help, -1)
			for _, name := range variables[verb] {
				if !slices.Contains(words, name) {
					t.Errorf("the help of parley %s no longer mentions %s", verb, name)
				}
			}
		})
	}
}

// The gateway's own tests check it against its OpenAPI document. This test checks that the current document still
// contains everything in the released documents.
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

	var current map[string]any
	check(t, json.NewDecoder(response.Body).Decode(&current))
	have := surface(current)
	eachRelease(t, func(t *testing.T, r release) {
		var old map[string]any
		check(t, json.Unmarshal(r.file(t, "openapi.json"), &old))
		want := surface(old)
		for _, name := range slices.Sorted(maps.Keys(want)) {
			if !have[name] && !have[raisedLimits[name]] {
				t.Errorf("missing from the OpenAPI document:%s", name)
			}
		}
		t.Logf("compared %d names", len(want))
	})
}

// raisedLimits maps each released limit that has since been raised to its current entry.
var raisedLimits = map[string]string{
	" schemas ClientFrame oneOf listen properties slots maximum 256": " schemas ClientFrame oneOf listen properties slots maximum 1024",
}

// surface lists the routes, parameters, JSON keys, types and codes of an OpenAPI document. It omits descriptions,
// examples and error responses.
func surface(doc map[string]any) map[string]bool {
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
	return names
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
