package spcat

import (
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
)

// nngcatOptions are the flags of "parley sp" without a subcommand. As in nngcat, a flag selects the role. The parser
// therefore accepts the flags of all roles, and Run rejects those that do not apply.
type nngcatOptions struct {
	socketOptions
	roleFlags       map[string]*bool // by name: req, req0
	version, compat bool
}

var anyRole = &role{sends: true, receives: true, answers: true, hasAll: true, subscribes: true, count: countSent}

func (o *nngcatOptions) Flags(f *command.Flags) {
	o.role = anyRole
	o.socketOptions.Flags(f)
	o.roleFlags = make(map[string]*bool)
	for _, r := range roles() {
		for _, name := range r.nngcat {
			o.roleFlags[name] = new(bool)
			f.Bool(o.roleFlags[name], name, "use the role "+r.name)
		}
	}
	f.Bool(new(bool), "async", "no effect: connections are always made in the background")
	f.String(new(string), "socket-name", "no effect: nanocat's socket `NAME` for statistics")
	f.Bool(&o.version, "version", "print the version").Alias("V")
	f.Bool(&o.compat, "compat", "make --pair use the first protocol version, as nanocat does")
	f.HideAll()
}

func (o *nngcatOptions) Run(ctx context.Context, c *command.Invocation) error {
	if o.version {
		return c.Print(o.host.Version() + "\n")
	}
	r, err := o.selectedRole()
	if err != nil {
		return err
	}
	subcommand := c.Command.Subcommand(r.name)
	ownFlags := append([]string{"async", "compat", "socket-name"}, r.nngcat...)
	for _, name := range slices.Sorted(maps.Keys(c.Settings())) {
		if c.Settings()[name].From == command.FromFlag && !subcommand.HasFlag(name) && !slices.Contains(ownFlags, name) {
			return command.Usage("%s has no --%s; \"parley help sp %s\" lists its flags", r.name, name, r.name)
		}
	}
	o.role = r
	return o.socketOptions.Run(ctx, c)
}

func (o *nngcatOptions) selectedRole() (found *role, err error) {
	for _, r := range roles() {
		switch {
		case o.compat && r.name == "pair":
			r.nngcat = append(r.nngcat, "pair")
		case o.compat && r.name == "peer":
			r.nngcat = slices.DeleteFunc(r.nngcat, func(name string) bool { return name == "pair" })
		}
		if !slices.ContainsFunc(r.nngcat, func(name string) bool { return *o.roleFlags[name] }) {
			continue
		}
		if found != nil {
			return nil, command.Usage("a socket can have only one role; choose %s or %s", found.name, r.name)
		}
		found = r
	}
	if found == nil {
		return nil, command.Usage(`missing role; "parley help sp" lists them`)
	}
	return found, nil
}

// nngcatNames are the long flags of nngcat and nanocat. Only these may be abbreviated, so that a new Parley flag
// cannot make a working command line ambiguous.
var nngcatNames = strings.Fields(`ascii async bind bind-ipc bind-local bus cacert cert compat connect connect-ipc
	connect-local count data delay dial file format help hex insecure interval key listen msgpack pair pub pull push
	quoted raw recv-maxsz recv-timeout rep req respondent send-timeout silent socket-name sub subscribe surveyor
	verbose version`)

// nngcatForms rewrites nngcat and nanocat syntax, such as -Dpong, -vQ, --data:pong and --recv-t, into forms that the
// parser accepts. Values and unknown flags are left unchanged.
func nngcatForms(args []string, takesValue map[string]bool) []string {
	out := make([]string, 0, len(args))
	isValue := false
	for i, arg := range args {
		switch {
		case isValue || !strings.HasPrefix(arg, "-") || arg == "-":
			out, isValue = append(out, arg), false
			continue
		case arg == "--":
			return append(out, args[i:]...)
		}
		name, _, _ := strings.Cut(strings.TrimLeft(arg, "-"), "=")
		switch _, known := takesValue[name]; {
		case known:
			out = append(out, arg)
		case strings.HasPrefix(arg, "--"):
			out = append(out, expandName(arg, takesValue))
		default:
			out = append(out, splitLetters(arg, takesValue)...)
		}
		isValue = takesValue[strings.TrimLeft(out[len(out)-1], "-")]
	}
	return out
}

// expandName expands an abbreviated flag name, and replaces a colon before the value with "=".
func expandName(arg string, takesValue map[string]bool) string {
	name, value := arg[2:], ""
	if i := strings.IndexAny(name, ":="); i >= 0 {
		name, value = name[:i], "="+name[i+1:]
	}
	if _, known := takesValue[name]; known {
		return "--" + name + value
	}
	matches := slices.DeleteFunc(slices.Clone(nngcatNames), func(full string) bool { return !strings.HasPrefix(full, name) })
	if len(matches) != 1 {
		return arg
	}
	return "--" + matches[0] + value
}

// splitLetters splits combined one-letter flags. The first one that takes a value consumes the rest of arg.
func splitLetters(arg string, takesValue map[string]bool) (flags []string) {
	for rest := arg[1:]; rest != ""; rest = rest[1:] {
		switch hasValue, known := takesValue[rest[:1]]; {
		case !known:
			return []string{arg}
		case hasValue && len(rest) > 1:
			return append(flags, "-"+rest[:1]+"="+rest[1:])
		}
		flags = append(flags, "-"+rest[:1])
	}
	return flags
}
