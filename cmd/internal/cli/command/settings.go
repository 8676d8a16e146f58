package command

import (
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"slices"
	"strings"
)

// Source is where the value of a flag came from. A greater Source takes precedence.
type Source int

// A value from a saved Context has the source that selected the Context.
const (
	FromDefault Source = iota
	FromFile
	FromEnv
	FromFlag
)

func (s Source) Given() bool { return s > FromDefault }

type assignment struct {
	values []string
	from   Source
	origin string // the flag, variable or file, for errors
}

// assignments maps each flag name to its highest-precedence assignment.
type assignments map[string]assignment

func (a assignments) value(flag string) string { return strings.Join(a[flag].values, ",") }

// Reload rereads the configuration file and fills fresh, which must be new options of the same command. Flags and
// environment variables still override the file. The returned Invocation holds the new file for [Tables], and c is
// unchanged.
func (c *Invocation) Reload(fresh FlagSet) (*Invocation, error) {
	if c.ConfigIsPipe() { // a second read would be empty or block
		return nil, Usage("configuration file %s: a pipe can be read only once; pass a regular file to --config", c.ConfigPath)
	}
	again := *c
	if _, err := again.fill(flagsOf(fresh).all); err != nil {
		return nil, err
	}
	return &again, nil
}

func (c *Invocation) ConfigIsPipe() bool {
	info, err := os.Stat(c.ConfigPath)
	return err == nil && info.Mode()&fs.ModeNamedPipe != 0
}

// fill sets flags from the command line, the context, the environment and the configuration file. It returns the
// variables that it ignored because they are Kubernetes service links.
func (c *Invocation) fill(flags []*flag) (ignored []string, err error) {
	all, ignored := c.readVariables(flags)
	if err := c.checkSocketDir(); err != nil && !c.Command.IgnoresBadConfig {
		return nil, err
	}
	c.ConfigPath, err = ExpandHome(all.value(configFlag))
	if err != nil {
		return nil, Usage("%s: %v", all[configFlag].origin, err)
	}
	c.ConfigErr = c.readFile(flags, all)
	if c.ConfigErr != nil && !c.Command.IgnoresBadConfig {
		return nil, c.ConfigErr
	}
	if err := c.applyContext(all); err != nil {
		return nil, err
	}
	c.settings = make(map[string]Setting)
	for _, f := range flags {
		a := all[f.name]
		if err := f.set(a.values, a.from); err != nil {
			return nil, Usage("%s: %v", a.origin, err)
		}
		c.settings[f.name] = Setting{f.values(), a.from, !f.takesValue()}
	}
	return ignored, nil
}

// readVariables returns the assignments from the command line and the environment, and the variables that it ignored
// as Kubernetes service links. An empty variable counts as unset, unless its flag is NotEmpty.
func (c *Invocation) readVariables(flags []*flag) (all assignments, ignored []string) {
	all = make(assignments)
	for _, f := range flags {
		variable := f.variable(c.Command.table())
		value, isSet := c.LookupEnv(variable)
		if !f.verbatim {
			value = cleanVariable(value)
		}
		switch typed, isTyped := c.typed[f.name]; {
		case isTyped:
			all[f.name] = typed
		case !isSet, value == "" && !f.notEmpty, f.commandLineOnly:
		case isServiceLink(variable, value):
			ignored = append(ignored, variable)
		case !f.isList():
			all[f.name] = assignment{[]string{value}, FromEnv, variable}
		case f.keepSpace:
			all[f.name] = assignment{splitVerbatim(value), FromEnv, variable}
		default:
			all[f.name] = assignment{splitList(value), FromEnv, variable}
		}
	}
	return all, ignored
}

func (c *Invocation) readFile(flags []*flag, all assignments) (err error) {
	if c.ConfigPath == "" {
		return nil
	}
	c.file, err = c.program.readConfig(c.ConfigPath)
	if err != nil {
		return err
	}
	for _, f := range flags {
		if v, ok := c.file.values[f.key(c.Command.table())]; ok && !all[f.name].from.Given() && !f.commandLineOnly {
			all[f.name] = assignment{v.values, FromFile, fmt.Sprintf("configuration file %s: %s", c.ConfigPath, v.label)}
		}
	}
	return nil
}

func (c *Invocation) warnOfServiceLinks(ignored []string) {
	const why = "its value is the URL that Kubernetes sets for a Service, not a port"
	for _, variable := range ignored {
		if slices.Contains(c.settings["log-format"].Values, "json") {
			slog.New(slog.NewJSONHandler(c.Stderr, nil)).Warn("variable ignored: "+why, "variable", variable)
		} else {
			c.Notice("ignoring %s: %s", variable, why)
		}
	}
}
