package cli

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/codec"
	"github.com/urfave/cli/v2"
)

// handlerFlags are flags of "parley listen", and keys of a [[handler]].
func handlerFlags() []cli.Flag {
	return []cli.Flag{
		list("topic", "t", "`TOPIC` or pattern to listen to; repeatable"),
		list("group", "g", "enter this `GROUP` and handle its messages too; repeatable"),
		text("exec", "e", "answer with the output of this shell `COMMAND`", ""),
		text("worker", "", "answer through this long-lived shell `COMMAND`, which reads and writes lines of JSON", ""),
		integer("parallel", "p", "run up to `N` commands at a time (default: 4, and 1 with --worker)", 0),
	}
}

const (
	maxParallel  = 256
	defaultGrace = 8 * time.Second // "docker stop" allows 10 s
)

// handlerSpec says which messages a listener gets and how it handles them.
type handlerSpec struct {
	topics, groups []string
	command        string // empty: messages are only printed
	worker         bool   // the command is long-lived
	subscribes     bool   // topics is the pattern of a subscription
	parallel       int
	grace          time.Duration // for a worker's answer after its sender has given up
}

// readHandlerSpec reads handlerFlags. Its errors begin with the name of a flag.
func readHandlerSpec(c *cli.Context) (s handlerSpec, err error) {
	s = handlerSpec{
		topics: c.StringSlice("topic"), command: cmp.Or(c.String("exec"), c.String("worker")), worker: c.String("worker") != "",
		parallel: 4, grace: defaultGrace,
	}
	if c.IsSet("parallel") {
		s.parallel = c.Int("parallel")
	} else if s.worker {
		s.parallel = 1
	}
	if s.parallel < 1 || s.parallel > maxParallel {
		return s, fmt.Errorf("parallel is %d; it must be between 1 and %d", s.parallel, maxParallel)
	}
	if s.worker && c.String("exec") != "" {
		return s, errors.New("exec starts a process for each message, and a worker handles many; give one of them")
	}
	for _, t := range s.topics {
		if err := api.CheckPattern(t); err != nil {
			return s, fmt.Errorf("topic %w", err)
		}
	}
	s.groups, err = parseGroups(c.StringSlice("group"))
	return s, err
}

// parseGroups returns groups to enter, sorted and with their '@'.
func parseGroups(names []string) (groups []string, err error) {
	for _, name := range names {
		name = strings.TrimPrefix(name, "@")
		if strings.Contains(name, "=") {
			return nil, fmt.Errorf(`group %s is a tag, whose members are the nodes that have it; see "parley help tags"`, quote(name))
		}
		if err := codec.ValidGroup("@" + name); err != nil {
			return nil, fmt.Errorf("group: %w", err)
		}
		groups = append(groups, "@"+name)
	}
	slices.Sort(groups)
	return slices.Compact(groups), nil
}

// listeners returns how many listeners s needs, and their options. Each process of
// a worker has its own, so that one that ends takes only its slot out of service.
func (s handlerSpec) listeners() (n int, opts api.ListenOptions) {
	opts = api.ListenOptions{Topics: s.topics, Groups: s.groups, Answer: s.command != "", Slots: s.parallel}
	if s.worker {
		opts.Slots = 1
	}
	return s.parallel / opts.Slots, opts
}

// scopeText names the messages of a listener.
func scopeText(topics, groups []string) string {
	text := cmp.Or(strings.Join(topics, ", "), "all topics")
	if len(groups) > 0 {
		text += " in " + strings.Join(groups, ", ")
	}
	return text
}

// handlerTable returns the name under which a configFile has the i-th [[handler]], from 0.
func handlerTable(i int) string { return sprintf("handler[%d]", i+1) }

var handlerKey = regexp.MustCompile(`^handler\[\d+\]\.`)

// numberHandlers replaces the array of handlers in a document by numbered tables.
func numberHandlers(top map[string]any) error {
	if top["handler"] == nil && top["handlers"] == nil {
		return nil
	}
	tables, ok := top["handler"].([]map[string]any)
	if !ok {
		return errors.New("each handler begins with the line [[handler]], in double brackets")
	}
	delete(top, "handler")
	for i, table := range tables {
		if table["exec"] == nil {
			table["exec"] = "" // marks the table, which may be empty
		}
		top[handlerTable(i)] = table
	}
	return nil
}

// handlers returns the file's [[handler]] tables.
func (f configFile) handlers() (specs []handlerSpec, err error) {
	for i := 0; ; i++ {
		if _, ok := f.values(handlerTable(i), "exec"); !ok {
			return specs, nil
		}
		var spec handlerSpec
		c, err := f.parse(handlerTable(i), handlerKeys())
		if err != nil {
			return nil, err
		}
		if spec, err = readHandlerSpec(c); err != nil {
			return nil, fmt.Errorf("%s.%w", handlerTable(i), err)
		}
		if c.IsSet("subscribe") {
			if err := spec.subscribeTo(c.String("subscribe"), c.IsSet("parallel")); err != nil {
				return nil, fmt.Errorf("%s: %w", handlerTable(i), err)
			}
		}
		if strings.TrimSpace(spec.command) == "" {
			return nil, fmt.Errorf(`%s has no command; add exec = "COMMAND" or worker = "COMMAND"`, handlerTable(i))
		}
		specs = append(specs, spec)
	}
}

// parse returns the flags with the values of one table.
func (f configFile) parse(table string, flags []cli.Flag) (*cli.Context, error) {
	set := flag.NewFlagSet(table, flag.ContinueOnError)
	c := &call{Context: cli.NewContext(nil, set, nil)}
	for _, one := range flags {
		values, _ := f.values(table, one.Names()[0])
		if err := cmp.Or(one.Apply(set), c.setFlag(one, values)); err != nil {
			return nil, fmt.Errorf("%s: %w", configKey(table, one.Names()[0]), err)
		}
	}
	return c.Context, nil
}

// configuredHandlers returns the handlers of --config, and the file as it was last read.
func (c *call) configuredHandlers() (configFile, []handlerSpec, error) {
	path := c.String("config")
	if path == "" {
		return nil, nil, nil
	}
	specs, err := c.config.handlers()
	if err != nil {
		return nil, nil, usage("configuration file %s: %v", path, err)
	}
	return c.config, specs, nil
}
