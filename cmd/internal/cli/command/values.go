package command

import (
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/net/discover"
	"github.com/parley-mesh/parley/internal/protocol/valid"
	"github.com/parley-mesh/parley/internal/text/humantime"
)

// set validates values and stores them in the flag's field. If there are none, the default stays.
func (f *flag) set(values []string, from Source) error {
	if len(values) == 0 && !f.isList() {
		return nil
	}
	if len(values) > 1 && !f.isList() {
		return fmt.Errorf("accepts one value, not a list of %d", len(values))
	}
	var all []string
	for _, value := range values {
		normal, err := f.check(value)
		if err != nil {
			return err
		}
		all = append(all, normal...)
	}
	if f.source != nil {
		*f.source = from
	}
	if len(all) == 0 {
		return nil
	}
	return f.store(all)
}

func (f *flag) store(values []string) (err error) {
	switch field := f.field.(type) {
	case *string:
		*field = values[0]
	case *bool:
		*field, err = strconv.ParseBool(values[0])
	case *int:
		*field, err = strconv.Atoi(values[0])
	case *time.Duration:
		*field, err = time.ParseDuration(values[0])
	case *[]string:
		*field = values
		if !f.keepSpace {
			for i := range values {
				values[i] = strings.TrimSpace(values[i])
			}
		}
	}
	return err
}

// check validates one value of a flag, and returns it in the form that the parser reads. A list of seeds becomes
// several values. Values from the command line, the environment and files all pass through check, so they accept the
// same forms.
func (f *flag) check(value string) ([]string, error) {
	if charter.HasInvitation(value) && !f.takesInvitation && !f.verbatim {
		return nil, fmt.Errorf("this --%s does not accept an invitation; %s", f.name, invitationPlace)
	}
	if value == "" && f.notEmpty {
		return nil, fmt.Errorf("--%s is empty; set a value, or omit it", f.name)
	}
	if f.normalize != nil {
		return f.normalize(value)
	}
	if f.takesPath() {
		path, err := ExpandHome(value)
		return []string{path}, err
	}
	normal, ok, advice := value, true, ""
	switch f.field.(type) {
	case *bool:
		var on bool
		on, ok = ParseSwitch(value)
		normal, advice = strconv.FormatBool(on), "use true or false"
	case *int:
		normal, ok = normalInteger(strings.TrimSpace(value))
		advice = "use a whole number"
	case *time.Duration:
		var d time.Duration
		d, ok = humantime.ParseDurationOrSeconds(strings.TrimSpace(value))
		normal, advice = d.String(), "use a duration such as "+humantime.DurationExamples
	}
	if !ok {
		return nil, f.invalid(value, advice)
	}
	return []string{normal}, nil
}

func (f *flag) invalid(value, advice string) error {
	return fmt.Errorf("invalid value %q for --%s; %s", value, f.name, advice)
}

func normalizeOnOff(value string) ([]string, error) {
	switch on, ok := ParseSwitch(value); {
	case on:
		return []string{"on"}, nil
	case ok:
		return []string{"off"}, nil
	}
	return []string{value}, nil
}

var nameRule = fmt.Sprintf("use up to %d of a-z A-Z 0-9 . _ -, beginning with a letter or digit", valid.MaxName)

func ParseSwitch(s string) (on, ok bool) {
	switch strings.ToLower(strings.TrimSpace(s)) {
	case "true", "t", "yes", "y", "on", "1":
		return true, true
	case "false", "f", "no", "n", "off", "0":
		return false, true
	}
	return false, false
}

// normalInteger returns s in plain decimal. Unlike package flag, it does not treat a leading zero as octal.
func normalInteger(s string) (string, bool) {
	n, err := strconv.ParseInt(s, 10, 0)
	if err != nil {
		n, err = strconv.ParseInt(s, 0, 0)
	}
	return strconv.FormatInt(n, 10), err == nil
}

// ParseSeeds splits a list of addresses at commas and white space, and checks
// their form. It resolves no names.
func ParseSeeds(list string) ([]string, error) {
	seeds := strings.Fields(strings.ReplaceAll(list, ",", " "))
	if isCommandSeed(list) {
		seeds = []string{list}
	} else if slices.ContainsFunc(seeds, isCommandSeed) {
		return nil, errors.New("exec:COMMAND cannot be part of a list; pass it separately")
	}
	if len(seeds) == 0 {
		return nil, errors.New("the address is empty; use HOST:PORT")
	}
	for _, seed := range seeds {
		if mayBeInvitation(seed) {
			return nil, errMangled
		}
		if err := cluster.CheckSeed(seed); err != nil {
			return nil, err
		}
	}
	return seeds, nil
}

func isCommandSeed(seed string) bool { return discover.Parse(seed).Kind == discover.Exec }

// cleanVariable removes the surrounding white space and quotes that env files and secrets often add to a value. The
// name of an existing file is left unchanged.
func cleanVariable(value string) string {
	clean := Unquote(value)
	if clean != value {
		if _, err := os.Lstat(value); err == nil {
			return value
		}
	}
	return clean
}

func Unquote(s string) string {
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

// splitVerbatim splits a list at commas. It trims only the blanks after each comma, and a final line ending.
func splitVerbatim(s string) []string {
	values := strings.Split(strings.TrimRight(s, "\r\n"), ",")
	for i := 1; i < len(values); i++ {
		values[i] = strings.TrimLeft(values[i], " \t")
	}
	return slices.DeleteFunc(values, func(v string) bool { return v == "" })
}

// splitList splits a list at commas. An exec:COMMAND seed consumes the rest of the list.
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
