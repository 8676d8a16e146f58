package server

import (
	"bytes"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"
)

// document is the parsed openapi.json. It records which schema properties have been seen.
type document struct {
	t    *testing.T
	root map[string]any
	seen map[string]bool // keys such as "Member.name" and "ServerFrame/3.seq"
}

func openDocument(t *testing.T) *document {
	t.Helper()
	d := &document{t: t, seen: make(map[string]bool)}
	d.root = decodeJSON(t, openAPI).(map[string]any)
	return d
}

func decodeJSON(t *testing.T, b []byte) (v any) {
	t.Helper()
	dec := json.NewDecoder(bytes.NewReader(b))
	dec.UseNumber()
	if err := dec.Decode(&v); err != nil {
		t.Fatalf("%v in %.200s", err, b)
	}
	return v
}

// at returns the value at a path of keys.
func (d *document) at(keys ...string) any {
	var v any = d.root
	for _, k := range keys {
		m, ok := v.(map[string]any)
		if !ok || m[k] == nil {
			d.t.Fatalf("openapi.json has no %s", strings.Join(keys, "."))
		}
		v = m[k]
	}
	return v
}

// follow resolves a $ref, and returns its target and its last path element.
func (d *document) follow(v map[string]any) (target map[string]any, name string) {
	ref, ok := v["$ref"].(string)
	if !ok {
		return v, ""
	}
	if len(v) != 1 || !strings.HasPrefix(ref, "#/") {
		d.t.Fatalf("openapi.json: a $ref has sibling keys or is external: %v", v)
	}
	keys := strings.Split(ref[2:], "/")
	return d.at(keys...).(map[string]any), keys[len(keys)-1]
}

// check validates v against schema and returns the violations. where prefixes each violation, and name is the schema
// under which properties are recorded as seen.
func (d *document) check(schema map[string]any, v any, where, name string) (bad []string) {
	if target, refName := d.follow(schema); refName != "" {
		return d.check(target, v, where, refName)
	}
	fail := func(format string, args ...any) { bad = append(bad, where+": "+fmt.Sprintf(format, args...)) }
	number := func(x any) float64 { f, _ := x.(json.Number).Float64(); return f }
	text, isText := v.(string)
	for _, keyword := range slices.Sorted(maps.Keys(schema)) {
		arg := schema[keyword]
		switch keyword {
		case "description", "default", "contentMediaType":
		case "type":
			names, several := arg.([]any)
			if !several {
				names = []any{arg}
			}
			if !slices.ContainsFunc(names, func(name any) bool { return isType(name.(string), v) }) {
				fail("%v is not of type %s", v, arg)
			}
		case "const":
			if !reflect.DeepEqual(arg, v) {
				fail("%v is not %v", v, arg)
			}
		case "enum":
			if !slices.ContainsFunc(arg.([]any), func(e any) bool { return reflect.DeepEqual(e, v) }) {
				fail("%v is none of %v", v, arg)
			}
		case "required":
			for _, key := range arg.([]any) {
				if m, ok := v.(map[string]any); ok && m[key.(string)] == nil {
					fail("%s is missing", key)
				}
			}
		case "properties":
			for key, sub := range arg.(map[string]any) {
				if m, ok := v.(map[string]any); ok && m[key] != nil {
					d.seen[name+"."+key] = true
					bad = append(bad, d.check(sub.(map[string]any), m[key], where+"."+key, name+"."+key)...)
				}
			}
		case "additionalProperties":
			m, _ := v.(map[string]any)
			known, _ := schema["properties"].(map[string]any)
			for key, value := range m {
				if known[key] != nil {
					continue
				}
				if sub, ok := arg.(map[string]any); ok {
					bad = append(bad, d.check(sub, value, where+"."+key, name)...)
				} else {
					fail("%s is not documented", key)
				}
			}
		case "items":
			list, _ := v.([]any)
			for i, e := range list {
				bad = append(bad, d.check(arg.(map[string]any), e, fmt.Sprintf("%s[%d]", where, i), name)...)
			}
		case "maxItems":
			if list, ok := v.([]any); ok && float64(len(list)) > number(arg) {
				fail("%d are more than %v", len(list), arg)
			}
		case "minimum":
			if n, ok := v.(json.Number); ok && number(n) < number(arg) {
				fail("%v is less than %v", v, arg)
			}
		case "maximum":
			if n, ok := v.(json.Number); ok && number(n) > number(arg) {
				fail("%v is more than %v", v, arg)
			}
		case "maxLength":
			if isText && float64(utf8.RuneCountInString(text)) > number(arg) {
				fail("it is longer than %v", arg)
			}
		case "pattern":
			if isText && !regexp.MustCompile(arg.(string)).MatchString(text) {
				fail("%q does not match %v", text, arg)
			}
		case "format":
			if _, err := time.Parse(time.RFC3339Nano, text); arg != "date-time" || isText && err != nil {
				fail("%q is not valid %v", text, arg)
			}
		case "contentEncoding":
			if _, err := base64.StdEncoding.DecodeString(text); arg != "base64" || isText && err != nil {
				fail("%q is not valid %v", text, arg)
			}
		case "oneOf":
			matches, reasons := 0, []string{}
			for i, sub := range arg.([]any) {
				trial := &document{t: d.t, root: d.root, seen: make(map[string]bool)}
				part := fmt.Sprintf("%s/%d", name, i)
				if wrong := trial.check(sub.(map[string]any), v, where, part); len(wrong) > 0 {
					reasons = append(reasons, wrong...)
					continue
				}
				matches++
				maps.Copy(d.seen, trial.seen)
			}
			if matches != 1 {
				fail("matches %d oneOf alternatives, want 1: %v", matches, reasons)
			}
		default:
			d.t.Fatalf("openapi.json: the test does not know the keyword %s (%s)", keyword, name)
		}
	}
	return bad
}

func isType(name string, v any) bool {
	switch v := v.(type) {
	case string:
		return name == "string"
	case bool:
		return name == "boolean"
	case map[string]any:
		return name == "object"
	case []any:
		return name == "array"
	case json.Number:
		f, err := v.Float64()
		return err == nil && (name == "number" || name == "integer" && f == math.Trunc(f))
	}
	return false
}

// valid fails the test unless the JSON in b matches the named schema.
func (d *document) valid(name string, b []byte) {
	d.t.Helper()
	for _, bad := range d.check(map[string]any{"$ref": "#/components/schemas/" + name}, decodeJSON(d.t, b), name, "") {
		d.t.Errorf("%s, in %.300s", bad, b)
	}
}

// checkAllSeen fails the test for each schema property that no response contained.
func (d *document) checkAllSeen() {
	d.t.Helper()
	var walk func(name string, schema map[string]any)
	walk = func(name string, schema map[string]any) {
		properties, _ := schema["properties"].(map[string]any)
		for key := range properties {
			if !d.seen[name+"."+key] {
				d.t.Errorf("openapi.json: no response contained %s.%s", name, key)
			}
		}
		kinds, _ := schema["oneOf"].([]any)
		for i, kind := range kinds {
			walk(fmt.Sprintf("%s/%d", name, i), kind.(map[string]any))
		}
	}
	for name, schema := range d.at("components", "schemas").(map[string]any) {
		walk(name, schema.(map[string]any))
	}
}

func TestSchemaValidator(t *testing.T) {
	d := &document{t: t, seen: make(map[string]bool)}
	for _, test := range []struct {
		schema, value string
		ok            bool
	}{
		{`{"type":"string"}`, `"x"`, true}, {`{"type":"string"}`, `1`, false}, {`{"type":"string"}`, `null`, false},
		{`{"type":"integer"}`, `1`, true}, {`{"type":"integer"}`, `1.5`, false}, {`{"type":"number"}`, `1.5`, true},
		{`{"type":"object","required":["a"]}`, `{"a":1}`, true}, {`{"type":"object","required":["a"]}`, `{"b":1}`, false},
		{`{"type":"object","properties":{"a":{"type":"string"}},"additionalProperties":false}`, `{"a":"x"}`, true},
		{`{"type":"object","properties":{"a":{"type":"string"}},"additionalProperties":false}`, `{"a":1}`, false},
		{`{"type":"object","properties":{"a":{"type":"string"}},"additionalProperties":false}`, `{"b":"x"}`, false},
		{`{"type":"object","additionalProperties":{"type":"string"}}`, `{"b":"x"}`, true},
		{`{"type":"object","additionalProperties":{"type":"string"}}`, `{"b":1}`, false},
		{`{"type":"array","items":{"type":"string"},"maxItems":1}`, `["x"]`, true},
		{`{"type":"array","items":{"type":"string"}}`, `[1]`, false}, {`{"type":"array","maxItems":1}`, `[1,2]`, false},
		{`{"enum":["a","b"]}`, `"b"`, true}, {`{"enum":["a","b"]}`, `"c"`, false}, {`{"const":"a"}`, `"a"`, true}, {`{"const":"a"}`, `"b"`, false},
		{`{"minimum":1,"maximum":2}`, `2`, true}, {`{"minimum":1}`, `0`, false}, {`{"maximum":2}`, `3`, false},
		{`{"maxLength":1}`, `"ä"`, true}, {`{"maxLength":1}`, `"ab"`, false}, {`{"pattern":"^a$"}`, `"a"`, true}, {`{"pattern":"^a$"}`, `"b"`, false},
		{`{"format":"date-time"}`, `"2026-07-01T12:00:00.5+02:00"`, true}, {`{"format":"date-time"}`, `"2026-07-01 12:00:00"`, false},
		{`{"contentEncoding":"base64"}`, `"/w=="`, true}, {`{"contentEncoding":"base64"}`, `"?"`, false},
		{`{"oneOf":[{"type":"string"},{"type":"integer"}]}`, `1`, true}, {`{"oneOf":[{"type":"string"},{"type":"integer"}]}`, `true`, false},
		{`{"oneOf":[{"type":"number"},{"type":"integer"}]}`, `1`, false},
	} {
		bad := d.check(decodeJSON(t, []byte(test.schema)).(map[string]any), decodeJSON(t, []byte(test.value)), "it", "")
		if (len(bad) == 0) != test.ok {
			t.Errorf("%s against %s: got violations %v, want valid = %v", test.value, test.schema, bad, test.ok)
		}
	}
}
