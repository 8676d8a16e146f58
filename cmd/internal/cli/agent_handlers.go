package cli

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/handler/runner"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/pubsub"
)

var execGuesses = []string{"command", "cmd", "run", "script"}

// handlerOptions select the messages for "parley listen", "parley subscribe" or a [[handler]], and the command that
// handles them. Each of the three declares the flags with its own help text.
type handlerOptions struct {
	topics, groups []string
	exec, worker   string
	parallel       int
	parallelFrom   command.Source
	timeout        time.Duration
	timeoutFrom    command.Source
}

func (o *handlerOptions) timeoutFlag(f *command.Flags) {
	f.Duration(&o.timeout, "timeout", "stop a command that runs longer than `TIME` for one message; 0: no limit").
		Default(runner.DefaultTimeout).Source(&o.timeoutFrom)
}

// hasTimeoutWithoutCommand reports whether the --timeout flag was given without --exec or --worker. The user probably
// expects it to stop the listener.
func (o *handlerOptions) hasTimeoutWithoutCommand() bool {
	return o.timeoutFrom == command.FromFlag && o.exec == "" && o.worker == ""
}

// spec validates the options. Each error begins with a flag name, so that the caller can add a prefix.
func (o *handlerOptions) spec() (s runner.Spec, err error) {
	s.Topics = o.topics
	s.Command = runner.Command{
		Line: cmp.Or(o.exec, o.worker), Worker: o.worker != "", Parallel: 4, Timeout: o.timeout, AnswerTimeout: runner.DefaultAnswerTimeout,
	}
	if o.parallelFrom.Given() {
		s.Parallel = o.parallel
	} else if s.Worker {
		s.Parallel = 1
	}
	switch {
	case s.Parallel < 1 || s.Parallel > runner.MaxParallel:
		return s, fmt.Errorf("parallel is %d; it must be between 1 and %d", s.Parallel, runner.MaxParallel)
	case s.Worker && o.exec != "":
		return s, errors.New("exec starts a process for each message, and worker keeps one running; use only one of them")
	case s.Timeout < 0:
		return s, fmt.Errorf("timeout is %v; use a duration such as 2h, or 0 for no limit", s.Timeout)
	}
	for _, t := range s.Topics {
		if err := api.CheckPattern(t); err != nil {
			return s, fmt.Errorf("topic %w", err)
		}
	}
	s.Groups, err = parseGroups(o.groups)
	return s, err
}

func (o *handlerOptions) subscribeTo(s *runner.Spec, pattern string) error {
	switch {
	case len(s.Topics) > 0:
		return errors.New("topic is for messages sent to this node, and subscribe is for published messages; use a separate handler for each")
	case len(s.Groups) > 1:
		return errors.New("a subscription can have at most one group")
	case len(s.Groups) == 0 && o.parallelFrom.Given() && s.Parallel > 1:
		return errors.New("parallel requires a group; without one, messages are handled sequentially")
	case len(s.Groups) == 0:
		s.Parallel = 1
	}
	s.Topics, s.Subscribes = []string{pattern}, true
	return pubsub.CheckPattern(pattern)
}

func parseGroups(names []string) (groups []string, err error) {
	for _, name := range names {
		name = strings.TrimPrefix(name, "@")
		if strings.Contains(name, "=") {
			return nil, fmt.Errorf(`group %s is a tag group, which consists of the nodes with that tag; see "parley help tags"`, quote(name))
		}
		if err := valid.Group("@" + name); err != nil {
			return nil, fmt.Errorf("group: %w", err)
		}
		groups = append(groups, "@"+name)
	}
	slices.Sort(groups)
	return slices.Compact(groups), nil
}

type handlerKeys struct {
	handlerOptions
	subscribe     string
	subscribeFrom command.Source
}

func (k *handlerKeys) Flags(f *command.Flags) {
	f.List(&k.topics, "topic", "`TOPIC` or pattern to listen to")
	f.List(&k.groups, "group", "enter `GROUP`")
	f.String(&k.exec, "exec", "run the shell `COMMAND` for each message, and reply with its output").SuggestFor(execGuesses...)
	f.String(&k.worker, "worker", "handle messages with the long-running shell `COMMAND`")
	f.Int(&k.parallel, "parallel", "run up to `N` commands concurrently").Source(&k.parallelFrom)
	k.timeoutFlag(f)
	f.String(&k.subscribe, "subscribe", "`PATTERN` to subscribe to, instead of topic").Source(&k.subscribeFrom)
}

var handlerTables = command.Table{
	Name: "handler",
	Keys: func() command.FlagSet { return new(handlerKeys) },
	Advice: func(key string) string {
		if slices.Contains([]string{"context", "agent", "json"}, key) {
			return key + " applies only to commands that call an agent, and has no effect on a handler"
		}
		return ""
	},
}

func configuredHandlers(c *command.Invocation) ([]runner.Spec, error) {
	tables, err := command.Tables[handlerKeys](c, handlerTables.Name)
	if err != nil {
		return nil, err
	}
	var specs []runner.Spec
	for i, keys := range tables {
		spec, err := keys.tableSpec(c.TableLabel(handlerTables.Name, i))
		if err != nil {
			return nil, usage("configuration file %s: %v", c.ConfigPath, err)
		}
		specs = append(specs, spec)
	}
	return specs, nil
}

func (k *handlerKeys) tableSpec(label string) (runner.Spec, error) {
	spec, err := k.spec()
	if err != nil {
		return spec, fmt.Errorf("%s.%w", label, err)
	}
	if k.subscribeFrom.Given() {
		if err := k.subscribeTo(&spec, k.subscribe); err != nil {
			return spec, fmt.Errorf("%s: %w", label, err)
		}
	}
	if strings.TrimSpace(spec.Line) == "" {
		return spec, fmt.Errorf(`%s has no command; add exec = "COMMAND" or worker = "COMMAND"`, label)
	}
	return spec, nil
}
