package apitest

import (
	"bytes"
	"cmp"
	_ "embed"
	"encoding/json"
	"fmt"
	"maps"
	"testing"
)

//go:embed options.json
var optionCases []byte

const (
	Rejected = "rejected" // a usage error
	Accepted = "accepted" // delivered as an ordinary message
	Job      = "job"      // delivered as a job
)

// OptionCase is a message with raw options, as a caller would write them. Unlike parsed options, raw options
// distinguish an empty or zero value from an omitted one.
type OptionCase struct {
	Name    string
	Kind    string
	Node    string
	Options map[string]any
	Want    string
	Except  map[string]string // overrides Want by entry point: "command", "gateway", "frame", "go", "python" or "javascript"
}

func OptionCases(t testing.TB) []OptionCase {
	t.Helper()
	decoder := json.NewDecoder(bytes.NewReader(optionCases))
	decoder.DisallowUnknownFields()
	var cases []OptionCase
	if err := decoder.Decode(&cases); err != nil {
		t.Fatal(err)
	}
	return cases
}

func (c OptionCase) WantAt(entryPoint string) string { return cmp.Or(c.Except[entryPoint], c.Want) }

// Frame returns the case as a frame with additional fields. The frame is compact and starts with its type, like
// those that the clients write, so it qualifies for the agent's fast scanner.
func (c OptionCase) Frame(more map[string]any) json.RawMessage {
	fields := map[string]any{"ref": 1}
	if c.Node != "" {
		fields["node"] = c.Node
	}
	maps.Copy(fields, c.Options)
	maps.Copy(fields, more)
	object, _ := json.Marshal(fields) // the values are strings, numbers and booleans
	return fmt.Appendf(nil, `{"type":%q,%s`, c.Kind, object[1:])
}
