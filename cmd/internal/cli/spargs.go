package cli

import (
	"slices"
	"strings"
)

// catNames are the long flags of nngcat and nanocat. Only these may be shortened, so a new
// flag of ours cannot make a working command line ambiguous.
var catNames = strings.Fields(`ascii async bind bind-ipc bind-local bus cacert cert compat connect connect-ipc
	connect-local count data delay dial file format help hex insecure interval key listen msgpack pair pub pull push
	quoted raw recv-maxsz recv-timeout rep req respondent send-timeout silent socket-name sub subscribe surveyor
	verbose version`)

// nngcatForms rewrites the spellings that the manuals of nngcat and nanocat teach into those
// that scan takes: -Dpong, -vQ, --data:pong and --recv-t. Values and unknown flags stay as they are.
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

// expandName completes a shortened name and replaces the colon before a value.
func expandName(arg string, takesValue map[string]bool) string {
	name, value := arg[2:], ""
	if i := strings.IndexAny(name, ":="); i >= 0 {
		name, value = name[:i], "="+name[i+1:]
	}
	if _, known := takesValue[name]; known {
		return "--" + name + value
	}
	matches := slices.DeleteFunc(slices.Clone(catNames), func(full string) bool { return !strings.HasPrefix(full, name) })
	if len(matches) != 1 {
		return arg
	}
	return "--" + matches[0] + value
}

// splitLetters separates one-letter flags. The first that takes a value takes the rest of arg.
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
