package cli

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"unicode/utf8"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
)

type mapSetOptions struct {
	mapOptions
	text, isDefault bool
}

func (o *mapSetOptions) Flags(f *command.Flags) {
	f.Bool(&o.text, "text", "store VALUE as a JSON string").CommandLineOnly()
	f.Bool(&o.isDefault, "default", "set a default value, which any other write or deletion overrides, whether earlier or later").CommandLineOnly()
	o.localFlags(f)
}

func (o *mapSetOptions) Run(ctx context.Context, c *command.Invocation) error {
	value, err := o.value(c)
	if err != nil {
		return err
	}
	return o.write(ctx, c, func(ctx context.Context, m agentconn.Map) error { return m.Set(ctx, c.Arg(1), value, o.isDefault) })
}

// value returns the JSON to set. It quotes the input only with --text, and does not guess, because text such as 1.10 or
// true is also valid JSON.
func (o *mapSetOptions) value(c *command.Invocation) ([]byte, error) {
	value, err := givenValue(c)
	if err != nil {
		return nil, err
	}
	isUTF8 := utf8.Valid(value)
	if o.text {
		value, _ = json.Marshal(string(value)) // marshaling a string cannot fail
	}
	switch {
	case len(value) > api.MaxMessage:
		return nil, api.NewFault(api.CodeTooLarge, "", sprintf("the value is larger than %d bytes as JSON; split it across several keys", api.MaxMessage), nil)
	case !isUTF8:
		return nil, usage("the value is not UTF-8; encode it, for example with base64, and set it with --text")
	}
	if err := json.Unmarshal(value, new(json.RawMessage)); err != nil {
		return nil, usage("the value %.40q is not JSON (%v); add --text to store it as a string", value, err)
	}
	return value, nil
}

func givenValue(c *command.Invocation) (value []byte, err error) {
	isGiven := len(c.Args) > 2
	if isGiven && c.Arg(2) != "-" {
		return []byte(c.Arg(2)), nil
	}
	if isGiven || c.HasInput() {
		value, err = io.ReadAll(io.LimitReader(c.Stdin, api.MaxMessage+2)) // enough to detect an oversized value after trimming the newline
	}
	if err != nil {
		return nil, usage("cannot read the value from standard input: %v", err)
	}
	if len(value) == 0 && !isGiven {
		return nil, usage("missing VALUE; pass it after the KEY, or on standard input")
	}
	return bytes.TrimSuffix(value, []byte("\n")), nil
}

type mapDeleteOptions struct{ mapOptions }

func (o *mapDeleteOptions) Flags(f *command.Flags) { o.localFlags(f) }

func (o *mapDeleteOptions) Run(ctx context.Context, c *command.Invocation) error {
	return o.write(ctx, c, func(ctx context.Context, m agentconn.Map) error { return m.Delete(ctx, c.Arg(1)) })
}

func (o *mapOptions) write(ctx context.Context, c *command.Invocation, change func(context.Context, agentconn.Map) error) error {
	err := o.withAgentsMap(ctx, c, change)
	if err != nil || !o.json {
		return err
	}
	return c.PrintJSON(mapRecord{Key: new(c.Arg(1)), Sync: o.state.Sync})
}
