package cli

import (
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"strings"

	"github.com/urfave/cli/v2"
)

// source is where the value of a flag came from. A greater source wins.
type source int

const (
	fromDefault source = iota
	fromFile
	fromEnv
	fromFlag
)

// assignment is what one source says about a flag.
type assignment struct {
	values []string
	from   source
	origin string // the variable or file, for errors
}

// assignments maps flag names to the assignment that wins.
type assignments map[string]assignment

// value returns the value of a flag that takes only one.
func (a assignments) value(flag string) string { return strings.Join(a[flag].values, ",") }

// newCall sets the flags that the command line left out, from the context, the
// environment and the configuration file.
func (p *program) newCall(parsed *cli.Context, verb string) (*call, error) {
	c := &call{Context: parsed, program: p, from: make(map[string]source)}
	all, ignored := c.readVariables(verb)
	// A bug report needs the version most when the configuration is broken.
	if err := c.readFile(verb, all); err != nil && verb != "version" {
		return nil, err
	}
	if err := c.applyContext(all); err != nil {
		return nil, err
	}
	for _, f := range c.Command.Flags {
		name := f.Names()[0]
		a, ok := all[name]
		if !ok {
			continue
		}
		c.from[name] = a.from
		if c.IsSet(name) {
			continue
		}
		if err := c.setFlag(f, a.values); err != nil {
			return nil, usage("%s: %v", a.origin, err)
		}
	}
	for _, variable := range ignored {
		const why = "its value is the URL that Kubernetes sets for a Service, not a port"
		if c.String("log-format") == "json" {
			slog.New(slog.NewJSONHandler(c.Stderr, nil)).Warn("variable ignored: "+why, "variable", variable)
		} else {
			c.say("ignoring %s: %s", variable, why)
		}
	}
	return c, nil
}

// readVariables returns the assignments of the command line and the environment,
// and the variables that are not meant for Parley. An empty variable counts as unset.
func (c *call) readVariables(verb string) (all assignments, ignored []string) {
	all = make(assignments)
	for _, f := range c.Command.Flags {
		name := f.Names()[0]
		variable := envName(verb, name)
		value, _ := c.env(variable)
		switch value = cleanVariable(name, value); {
		case c.IsSet(name):
			all[name] = assignment{[]string{c.String(name)}, fromFlag, "--" + name}
		case value == "" || !configurable(verb, name):
		case isServiceLink(variable, value):
			ignored = append(ignored, variable)
		case isVerbatim(f):
			all[name] = assignment{splitVerbatim(value), fromEnv, variable}
		case isList(f):
			all[name] = assignment{splitList(value), fromEnv, variable}
		default:
			all[name] = assignment{[]string{value}, fromEnv, variable}
		}
	}
	return all, ignored
}

// readFile adds the configuration file's assignments for flags that have none.
func (c *call) readFile(verb string, all assignments) error {
	path := all.value("config")
	if path == "" {
		return nil
	}
	file, err := readConfig(path, c.app)
	if err != nil {
		return err
	}
	c.config = file
	for _, f := range c.Command.Flags {
		name := f.Names()[0]
		if values, ok := file.values(verb, name); ok && all[name].from == fromDefault && configurable(verb, name) {
			all[name] = assignment{values, fromFile, sprintf("configuration file %s: %s", path, configKey(verb, name))}
		}
	}
	return nil
}

// rereadFile reads the configuration file again. A pipe would be empty by now, or block.
func (c *call) rereadFile(path string) error {
	if isPipe(path) {
		return usage("configuration file %s: a pipe can be read only once; give --config a regular file", path)
	}
	file, err := readConfig(path, c.app)
	if err == nil {
		c.config = file
	}
	return err
}

func isPipe(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode()&fs.ModeNamedPipe != 0
}

func (c *call) setFlag(f cli.Flag, values []string) error {
	if len(values) > 1 && !isList(f) {
		return fmt.Errorf("takes one value, not a list of %d", len(values))
	}
	for _, value := range values {
		normal, err := flagValues(f, value)
		if err != nil {
			return err
		}
		for _, v := range normal {
			if err := c.Set(f.Names()[0], v); err != nil {
				return err
			}
		}
	}
	return nil
}
