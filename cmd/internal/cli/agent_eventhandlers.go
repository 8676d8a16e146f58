package cli

import (
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/handler/eventhandler"
)

type eventHandlerKeys struct {
	exec    string
	timeout time.Duration
}

func (k *eventHandlerKeys) Flags(f *command.Flags) {
	f.String(&k.exec, "exec", "run the shell `COMMAND` when membership changes").SuggestFor(execGuesses...)
	f.Duration(&k.timeout, "timeout", "stop a run that takes longer than `TIME`; 0: no limit").Default(eventhandler.DefaultTimeout)
}

// The table cannot be named "events", because [events] holds the flag defaults of "parley events".
var eventHandlerTables = command.Table{
	Name:    "event-handler",
	Keys:    func() command.FlagSet { return new(eventHandlerKeys) },
	Guesses: []string{"event", "events", "events.exec"},
}

func configuredEventHandlers(c *command.Invocation) (specs []eventhandler.Spec, _ error) {
	tables, err := command.Tables[eventHandlerKeys](c, eventHandlerTables.Name)
	if err != nil {
		return nil, err
	}
	for i, keys := range tables {
		label := c.TableLabel(eventHandlerTables.Name, i)
		switch {
		case strings.TrimSpace(keys.exec) == "":
			return nil, usage(`configuration file %s: %s has no command; add exec = "COMMAND"`, c.ConfigPath, label)
		case keys.timeout < 0:
			return nil, usage("configuration file %s: %s.timeout is %v; use a duration such as 30s, or 0 for no limit", c.ConfigPath, label, keys.timeout)
		}
		specs = append(specs, eventhandler.Spec{Line: keys.exec, Timeout: keys.timeout})
	}
	return specs, nil
}
