package cli

import (
	"cmp"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"
)

// flagGroup is a heading of the help and the names of the flags under it. A flag
// in no group comes first, under "Flags".
type flagGroup struct{ title, flags string }

var agentFlagGroups = []flagGroup{
	{"Cluster", "join retry-join cluster profile"},
	{"Network", "bind advertise rep-port pull-port relay endpoints"},
	{"Security", "identity insecure key-file key"},
	{"Plain SP", "plain plain-rep-port plain-pull-port"},
	{"HTTP", "http http-token-file http-host http-origin monitor monitor-host"},
	{"Process", "config check grace socket ready-file log-level log-format"},
}

var clientFlagGroups = []flagGroup{
	{"Local agent and settings", "agent socket context config"},
	{"Without a local agent", "join identity cluster key-file key profile insecure"},
}

var spFlagGroups = append([]flagGroup{
	{"Addresses", "dial listen connect-local bind-local connect-ipc bind-ipc"},
	{"Output", "format raw ascii quoted hex msgpack json silent verbose"},
	{"TLS", "cacert cert tls-key insecure"},
}, clientFlagGroups...)

// flagSections returns the visible flags of c in groups. A flag's Category wins
// over the tables above.
func flagSections(c *cli.Command) []section {
	var groups []flagGroup
	switch {
	case verbOf(c) == "agent":
		groups = agentFlagGroups
	case verbOf(c) == "sp":
		groups = spFlagGroups
	case ownFlags(c)["socket"] != nil:
		groups = clientFlagGroups
	}
	var sections []section
	for _, f := range c.VisibleFlags() {
		title := "Flags"
		if i := slices.IndexFunc(groups, func(g flagGroup) bool { return slices.Contains(strings.Fields(g.flags), f.Names()[0]) }); i >= 0 {
			title = groups[i].title
		}
		if f, ok := f.(cli.CategorizableFlag); ok {
			title = cmp.Or(f.GetCategory(), title)
		}
		sections = addEntry(sections, title, entry{flagSynopsis(f), flagMeaning(f)})
	}
	rank := func(s section) int {
		return slices.IndexFunc(groups, func(g flagGroup) bool { return g.title == s.title })
	}
	slices.SortStableFunc(sections, func(a, b section) int { return rank(a) - rank(b) })
	return sections
}

// placeholder returns the word in backquotes of a flag's usage, such as FILE.
func placeholder(f cli.Flag) string {
	if !takesValue(f) {
		return ""
	}
	_, rest, _ := strings.Cut(f.(cli.DocGenerationFlag).GetUsage(), "`")
	word, _, _ := strings.Cut(rest, "`")
	return cmp.Or(word, "VALUE")
}

// flagSynopsis returns a flag as it is typed: "--topic, -t TOPIC".
func flagSynopsis(f cli.Flag) string {
	var forms []string
	for _, name := range f.Names() {
		forms = append(forms, strings.Repeat("-", min(len(name), 2))+name)
	}
	return strings.TrimSpace(strings.Join(forms, ", ") + " " + placeholder(f))
}

// flagMeaning returns a flag's usage and its default.
func flagMeaning(f cli.Flag) string {
	doc := f.(cli.DocGenerationFlag)
	meaning := strings.NewReplacer(" (`"+placeholder(f)+"`)", "", "`", "").Replace(doc.GetUsage())
	if v := doc.GetValue(); v != "" && v != "0" && v != "0s" {
		meaning += " (default: " + v + ")"
	}
	return meaning
}
