package cli

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/codec"
	"github.com/urfave/cli/v2"
)

// flagValues checks one value of a flag and returns it in the form that the flag
// parser reads. A list of seeds becomes several values. The command line, the
// environment and all files pass through here, so they accept the same forms.
func flagValues(f cli.Flag, value string) ([]string, error) {
	name := f.Names()[0]
	normal, ok, cure := value, true, ""
	switch f.(type) {
	case *cli.BoolFlag:
		var on bool
		on, ok = parseSwitch(value)
		normal, cure = strconv.FormatBool(on), "write true or false"
	case *cli.IntFlag:
		normal, ok = normalInteger(strings.TrimSpace(value))
		cure = "write a whole number"
	case *cli.DurationFlag:
		normal, ok = normalDuration(strings.TrimSpace(value))
		cure = "write 5s, 500ms or 1h30m"
	default:
		switch name {
		case "join", "retry-join":
			seeds, err := parseSeeds(value)
			if err != nil {
				return nil, fmt.Errorf("--%s: %w", name, err)
			}
			return seeds, nil
		case "cluster":
			ok, cure = value == "" || codec.ValidName(value) == nil, nameRule
		case "plain", "relay", "print":
			if on, known := parseSwitch(value); on {
				normal = "on"
			} else if known {
				normal = "off"
			}
		}
	}
	if !ok {
		return nil, fmt.Errorf("invalid value %s for --%s; %s", quote(value), name, cure)
	}
	return []string{normal}, nil
}

// nameRule is the advice for a name that codec.ValidName rejects.
var nameRule = sprintf("use up to %d of a-z A-Z 0-9 . _ -, beginning with a letter or digit", codec.MaxName)

func parseSwitch(s string) (on, ok bool) {
	switch strings.ToLower(strings.TrimSpace(s)) {
	case "true", "t", "yes", "y", "on", "1":
		return true, true
	case "false", "f", "no", "n", "off", "0":
		return false, true
	}
	return false, false
}

// normalInteger reads a leading zero as decimal, where package flag reads octal.
func normalInteger(s string) (string, bool) {
	n, err := strconv.ParseInt(s, 10, 0)
	if err != nil {
		n, err = strconv.ParseInt(s, 0, 0)
	}
	return strconv.FormatInt(n, 10), err == nil
}

// normalDuration accepts Go's durations, plain seconds, and whole days such as 7d.
func normalDuration(s string) (string, bool) {
	if n, err := strconv.ParseFloat(s, 64); err == nil {
		s = strconv.FormatFloat(n, 'f', -1, 64) + "s"
	} else if days, err := strconv.ParseUint(strings.TrimSuffix(s, "d"), 10, 32); err == nil {
		s = sprintf("%dh", 24*days)
	}
	_, err := time.ParseDuration(s)
	return s, err == nil
}

// parseSeeds splits a list of addresses at commas and white space, and checks
// their form. It resolves no names.
func parseSeeds(list string) ([]string, error) {
	seeds := strings.Fields(strings.ReplaceAll(list, ",", " "))
	if isCommandSeed(list) {
		seeds = []string{list}
	} else if slices.ContainsFunc(seeds, isCommandSeed) {
		return nil, errors.New("exec:COMMAND cannot be part of a list; give it separately")
	}
	if len(seeds) == 0 {
		return nil, errors.New("the address is empty; write HOST:PORT")
	}
	for _, seed := range seeds {
		if err := cluster.CheckSeed(seed); err != nil {
			return nil, err
		}
	}
	return seeds, nil
}

// cleanVariable removes what env files and secrets add to a value: white space at
// both ends, and enclosing quotes. Bodies and commands stay as they are, and so
// does the name of an existing file.
func cleanVariable(flag, value string) string {
	if flag == "data" || flag == "subscribe" || flag == "exec" || flag == "worker" {
		return value
	}
	clean := unquote(value)
	if clean != value {
		if _, err := os.Lstat(value); err == nil {
			return value
		}
	}
	return clean
}

// unquote removes white space and one pair of quotes from around s.
func unquote(s string) string {
	s = strings.TrimSpace(s)
	for _, mark := range []string{`"`, `'`} {
		if strings.Count(s, mark) == 2 && strings.HasPrefix(s, mark) && strings.HasSuffix(s, mark) {
			return s[1 : len(s)-1]
		}
	}
	return s
}

// isServiceLink reports whether a variable looks like the NAME_PORT=tcp://IP:PORT
// that Kubernetes sets in every container for each Service of the namespace.
func isServiceLink(variable, value string) bool {
	scheme, _, ok := strings.Cut(value, "://")
	return ok && strings.HasSuffix(variable, "_PORT") && (scheme == "tcp" || scheme == "udp" || scheme == "sctp")
}

// splitVerbatim splits a list at its commas. It drops only the blanks after a comma, and a line end.
func splitVerbatim(s string) []string {
	values := strings.Split(strings.TrimRight(s, "\r\n"), ",")
	for i := 1; i < len(values); i++ {
		values[i] = strings.TrimLeft(values[i], " \t")
	}
	return slices.DeleteFunc(values, func(v string) bool { return v == "" })
}

// splitList splits a list at its commas. A seed's command takes the rest of it.
func splitList(s string) []string {
	var out []string
	for s != "" {
		v, rest, _ := strings.Cut(s, ",")
		if isCommandSeed(strings.TrimSpace(v)) {
			v, rest = s, ""
		}
		if v, s = strings.TrimSpace(v), rest; v != "" {
			out = append(out, v)
		}
	}
	return out
}
