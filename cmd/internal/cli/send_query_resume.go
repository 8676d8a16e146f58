package cli

import (
	"maps"
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/messaging/queries"
	"github.com/parley-mesh/parley/internal/text/display"
)

// resumeHint tells the user how to continue a query that has stopped.
type resumeHint struct {
	call       *command.Invocation
	order      []string // the nodes of the query, in order
	bodyArgs   []string // the BODY argument, if there was one
	readsInput bool     // the body came from standard input
}

func (h resumeHint) print(nodes []string, mayBeRunning bool) {
	if len(nodes) > queries.MaxNames {
		h.call.Notice("to resume, pass the nodes that failed or were skipped to --to, at most %d at a time", queries.MaxNames)
		return
	}
	intro := "to resume"
	if mayBeRunning {
		intro = "check that it succeeds there. Then, to resume"
	}
	if h.readsInput {
		intro += " with the same standard input"
	}
	h.call.Notice("%s, run:\n  %s", intro, h.commandLine(nodes))
}

func (h resumeHint) commandLine(nodes []string) string {
	position := make(map[string]int) // 0 for the nodes that were down, which come first
	for i, node := range h.order {
		position[node] = i + 1
	}
	slices.SortStableFunc(nodes, func(a, b string) int { return position[a] - position[b] })
	words := []string{"parley request --all --to", strings.Join(nodes, ",")}
	settings := h.call.Settings()
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		if !isRepeated(name, settings) {
			continue
		}
		for _, value := range settings[name].Values {
			words = append(words, flagWords(name, value, settings[name].IsSwitch))
		}
	}
	for _, arg := range h.bodyArgs {
		if strings.HasPrefix(arg, "-") && arg != "-" {
			words = append(words, "--")
		}
		words = append(words, printableWord(arg, "BODY"))
	}
	return strings.Join(words, " ")
}

var clusterFlags = []string{"agent", "socket", "context", "join"}

// isRepeated reports whether the resume command must pass the named setting as a flag.
func isRepeated(name string, settings map[string]command.Setting) bool {
	isTyped := func(name string) bool { return settings[name].From == command.FromFlag }
	switch {
	case name == "all", name == "to":
		return false
	// With the same key, a node would return its earlier failure instead of running the command again.
	case name == "idempotency-key":
		return false
	case slices.Contains(clusterFlags, name) && !slices.ContainsFunc(clusterFlags, isTyped):
		return settings[name].From == command.FromEnv // the variable may have been set for one command only
	}
	return isTyped(name)
}

func flagWords(name, value string, isSwitch bool) string {
	switch {
	case isSwitch && value == "true":
		return "--" + name
	case isSwitch:
		return "--" + name + "=" + value
	case strings.HasPrefix(value, "/dev/fd/"): // the shell's process substitution
		return "--" + name + " FILE"
	}
	return "--" + name + " " + printableWord(command.Redact(value), strings.ToUpper(name))
}

// printableWord quotes text for a shell. It returns placeholder if the text is too long or would be escaped when
// printed.
func printableWord(text, placeholder string) string {
	const maxLength = 1024
	if len(text) > maxLength || display.Line(text) != text {
		return placeholder
	}
	return shellWord(text)
}
