package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"iter"
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/agent/mapset"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/agentconn"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

// A mapReader reads a shared map from the local agent or from a temporary node.
type mapReader interface {
	Get(ctx context.Context, key string) (json.RawMessage, error)
	List(ctx context.Context, prefix string) iter.Seq2[api.MapEntry, error]
	Watch(ctx context.Context, prefix string) iter.Seq2[api.MapEntry, error]
}

type fetchedMap struct{ *mapset.Map }

func (m fetchedMap) Get(_ context.Context, key string) (json.RawMessage, error) {
	return m.Map.Get(key), nil
}

func (o *mapOptions) read(ctx context.Context, c *command.Invocation, do func(context.Context, mapReader) error) error {
	if len(o.Join) == 0 {
		c.BufferOutput()
		err := o.withAgentsMap(ctx, c, func(ctx context.Context, m agentconn.Map) error { return do(ctx, m) })
		return cmp.Or(err, c.Flush())
	}
	spec, err := mapset.ParseSpec(c.Arg(0))
	if err := cmp.Or(err, o.check(c)); err != nil {
		return usage("%v", err)
	}
	return command.Interruptible(ctx, func(ctx context.Context) error {
		fetching, cancel := context.WithTimeout(ctx, o.timeout)
		defer cancel()
		node, err := o.dial(fetching, c)
		if err != nil {
			return err
		}
		defer leaveQuietly(ctx, node)
		m, err := node.FetchMap(fetching, spec)
		if err != nil {
			return err
		}
		o.state.Sync = api.SyncCaughtUp
		return do(ctx, fetchedMap{m})
	})
}

type mapGetOptions struct {
	mapOptions
	text bool
}

func (o *mapGetOptions) Flags(f *command.Flags) {
	f.Bool(&o.text, "text", "print a string without its quotes and escapes").CommandLineOnly()
	o.mapOptions.Flags(f)
}

func (o *mapGetOptions) Run(ctx context.Context, c *command.Invocation) error {
	return o.read(ctx, c, func(ctx context.Context, m mapReader) error {
		name, key := c.Arg(0), c.Arg(1)
		value, err := m.Get(ctx, key)
		var text *string
		switch {
		case err != nil:
			return err
		case value == nil && o.state.Sync == api.SyncBehind:
			return api.NewFault(api.CodeTimeout, "", sprintf("the agent's copy of the map %s has no key %q, but other copies may; try again with --wait", name, key), nil)
		case value == nil && len(o.Join) > 0:
			return api.NewFault(api.CodeNoKey, "", sprintf(`the map %s has no key %q; "parley map ls %[1]s" with the same --join lists its keys`, name, key), nil)
		case value == nil:
			return api.NewFault(api.CodeNoKey, "", sprintf(`the map %s has no key %q; "parley map ls %[1]s" lists its keys`, name, key), nil)
		case o.json:
			return c.PrintJSON(mapRecord{Key: &key, Value: readable(value), Sync: o.state.Sync})
		case o.text && json.Unmarshal(value, &text) == nil && text != nil:
			return c.PrintBodyLine([]byte(*text))
		}
		return c.PrintJSON(readable(value))
	})
}

type mapListOptions struct{ mapOptions }

func (o *mapListOptions) Run(ctx context.Context, c *command.Invocation) error {
	if len(c.Args) == 0 {
		return o.listMaps(ctx, c)
	}
	return o.read(ctx, c, func(ctx context.Context, m mapReader) error {
		leftOut := 0
		for e, err := range m.List(ctx, c.Arg(1)) {
			if err != nil {
				return err
			}
			if e.Error != nil {
				leftOut++
			}
			if err := o.printEntry(c, "", e); err != nil {
				return err
			}
		}
		if leftOut > 0 {
			return api.NewFault(api.CodeTooLarge, "", sprintf("the list omits %s over 1 MiB; use --join to read values of any size", counted(leftOut, "value")), nil)
		}
		return nil
	})
}

func (o *mapListOptions) listMaps(ctx context.Context, c *command.Invocation) error {
	if len(o.Join) > 0 {
		return usage(`listing maps requires a local agent; with --join, specify a map: "parley map ls MAP"`)
	}
	maps, err := o.heldMaps(ctx, c)
	switch {
	case err != nil:
		return err
	case o.json:
		return printEach(c, maps)
	case len(maps) == 0:
		c.Notice(`the agent has no maps; start it with --map NAME, or add "map" to its configuration file and run "parley reload"`)
		return nil
	}
	rows := [][]cell{{{"MAP", bold}, {"KEYS", bold}, {"SYNC", bold}}}
	for _, m := range maps {
		rows = append(rows, []cell{{mapSpelling(m), plain}, {strconv.Itoa(m.Keys), plain}, {string(m.Sync), syncColours[m.Sync]}})
	}
	printTable(c, rows)
	for _, m := range maps {
		if m.Warning != "" {
			c.Notice("%s", display.Line(m.Warning))
		}
	}
	return nil
}

var syncColours = map[api.Sync]string{api.SyncCaughtUp: green, api.SyncBehind: yellow, api.SyncConflict: red}

func mapSpelling(m api.MapInfo) string {
	switch {
	case m.Owned:
		return m.Name + ":owned"
	case m.MaxAge != "":
		return m.Name + ":" + m.MaxAge
	}
	return m.Name
}

type mapWatchOptions struct{ mapOptions }

func (o *mapWatchOptions) Run(ctx context.Context, c *command.Invocation) error {
	return o.read(ctx, c, func(ctx context.Context, m mapReader) error {
		for e, err := range m.Watch(ctx, c.Arg(1)) {
			if ctx.Err() != nil {
				break // an interrupt is the normal way to stop watching
			}
			if err != nil {
				return err
			}
			if err := o.printEntry(c, changeType(e), e); err != nil {
				return err
			}
		}
		return nil
	})
}

func changeType(e api.MapEntry) string {
	switch {
	case e.Ready:
		return "ready"
	case e.Value == nil && e.Error == nil:
		return "deleted"
	}
	return "set"
}

// mapRecord is a line of --json.
type mapRecord struct {
	Type  string          `json:"type,omitempty"` // only for "map watch"
	Key   *string         `json:"key,omitempty"`
	Value json.RawMessage `json:"value,omitempty"`
	Error *api.Fault      `json:"error,omitempty"` // set instead of Value
	Sync  api.Sync        `json:"sync,omitempty"`
}

// printEntry prints one line. kind is the type of change for "map watch", and empty for "map ls".
func (o *mapOptions) printEntry(c *command.Invocation, kind string, e api.MapEntry) error {
	value := readable(e.Value)
	switch {
	case e.Ready && o.json:
		return c.PrintJSON(mapRecord{Type: kind, Sync: o.state.Sync})
	case e.Ready:
		return c.Print(kind + "\n")
	case o.json:
		return c.PrintJSON(mapRecord{Type: kind, Key: &e.Key, Value: value, Error: e.Error})
	case e.Error != nil:
		c.Notice("warning: %s", display.Line(e.Error.Message))
		return nil
	}
	line := kind + " " + display.Word(e.Key) + " " + display.Line(string(display.JSON(value)))
	return c.Print(strings.TrimSpace(line) + "\n")
}

// htmlEscapes undoes the escapes that encoding/json adds for web pages. The first pair skips an escaped backslash.
var htmlEscapes = strings.NewReplacer(`\\`, `\\`, `\u003c`, "<", `\u003e`, ">", `\u0026`, "&")

// readable removes HTML escapes from a JSON value, so that a URL keeps its "&".
func readable(value json.RawMessage) json.RawMessage {
	return json.RawMessage(htmlEscapes.Replace(string(value)))
}
