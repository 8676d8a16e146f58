package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/command"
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

// handlerKeys are the keys of a [[handler]].
type handlerKeys struct {
	topics, groups              []string
	exec, worker, subscribe     string
	parallel                    int
	parallelFrom, subscribeFrom command.Source
}

func (k *handlerKeys) Flags(f *command.Flags) {
	f.List(&k.topics, "topic", "`TOPIC` or pattern to listen to")
	f.List(&k.groups, "group", "enter this `GROUP`")
	f.String(&k.exec, "exec", "answer with the output of this shell `COMMAND`")
	f.String(&k.worker, "worker", "answer through this long-lived shell `COMMAND`")
	f.Int(&k.parallel, "parallel", "run up to `N` commands at a time").Source(&k.parallelFrom)
	f.String(&k.subscribe, "subscribe", "`PATTERN` to subscribe to, in place of topic").Source(&k.subscribeFrom)
}

// readHandlerSpec reads handlerFlags.
func readHandlerSpec(c *cli.Context) (handlerSpec, error) {
	k := handlerKeys{topics: c.StringSlice("topic"), groups: c.StringSlice("group"), exec: c.String("exec"), worker: c.String("worker"), parallel: c.Int("parallel")}
	if c.IsSet("parallel") {
		k.parallelFrom = command.FromFlag
	}
	return k.spec()
}

// spec checks the keys. Its errors begin with the name of a key.
func (k *handlerKeys) spec() (s handlerSpec, err error) {
	s = handlerSpec{
		topics: k.topics, command: cmp.Or(k.exec, k.worker), worker: k.worker != "",
		parallel: 4, grace: defaultGrace,
	}
	if k.parallelFrom.Given() {
		s.parallel = k.parallel
	} else if s.worker {
		s.parallel = 1
	}
	if s.parallel < 1 || s.parallel > maxParallel {
		return s, fmt.Errorf("parallel is %d; it must be between 1 and %d", s.parallel, maxParallel)
	}
	if s.worker && k.exec != "" {
		return s, errors.New("exec starts a process for each message, and a worker handles many; give one of them")
	}
	for _, t := range s.topics {
		if err := api.CheckPattern(t); err != nil {
			return s, fmt.Errorf("topic %w", err)
		}
	}
	s.groups, err = parseGroups(k.groups)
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

// handlerTables describes the [[handler]] tables of the configuration file.
var handlerTables = command.Table{
	Name: "handler",
	Keys: func() command.FlagSet { return new(handlerKeys) },
	Advice: func(key string) string {
		switch key {
		case "timeout": // before the first table it would pass, and limit no handler
			return `the sender's --timeout limits a handler, and exec = "timeout 30 COMMAND" limits its command`
		case "context", "agent", "json":
			return key + " is for the verbs that call an agent, and has no effect on a handler"
		}
		return ""
	},
}

// handlerTable returns how messages name the i-th [[handler]], from 0.
func handlerTable(i int) string { return command.TableLabel(handlerTables.Name, i) }

// configuredHandlers returns the handlers of --config.
func configuredHandlers(c *command.Call) ([]handlerSpec, error) {
	tables, err := command.Tables[handlerKeys](c, handlerTables.Name)
	if err != nil {
		return nil, err
	}
	var specs []handlerSpec
	for i, keys := range tables {
		spec, err := keys.tableSpec(handlerTable(i))
		if err != nil {
			return nil, usage("configuration file %s: %v", c.ConfigPath, err)
		}
		specs = append(specs, spec)
	}
	return specs, nil
}

// tableSpec is spec for a [[handler]], which errors call label.
func (k *handlerKeys) tableSpec(label string) (handlerSpec, error) {
	spec, err := k.spec()
	if err != nil {
		return spec, fmt.Errorf("%s.%w", label, err)
	}
	if k.subscribeFrom.Given() {
		if err := spec.subscribeTo(k.subscribe, k.parallelFrom.Given()); err != nil {
			return spec, fmt.Errorf("%s: %w", label, err)
		}
	}
	if strings.TrimSpace(spec.command) == "" {
		return spec, fmt.Errorf(`%s has no command; add exec = "COMMAND" or worker = "COMMAND"`, label)
	}
	return spec, nil
}
