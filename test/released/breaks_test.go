//go:build integration

package released

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// A deliberateBreak is an entry of breaks.txt. That file describes the format.
type deliberateBreak struct{ kind, name, phrase string }

var kindsOfBreak = []string{"command", "flag", "variable", "route", "openapi", "metric", "go", "gotest", "pytest", "jstest"}

func readBreaks(t *testing.T) (all []deliberateBreak) {
	for _, line := range lines(latest.file(t, "breaks.txt")) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		subject, phrase, _ := strings.Cut(squeezeSpace(line), " | ")
		kind, name, _ := strings.Cut(subject, " ")
		if !slices.Contains(kindsOfBreak, kind) || name == "" || phrase == "" {
			t.Fatalf("breaks.txt: want \"KIND NAME | PHRASE\" with a KIND from %v, got: %s", kindsOfBreak, line)
		}
		all = append(all, deliberateBreak{kind, name, phrase})
	}
	return all
}

func squeezeSpace(text string) string { return strings.Join(strings.Fields(text), " ") }

func (b deliberateBreak) matches(name string) bool {
	pattern := strings.ReplaceAll(regexp.QuoteMeta(b.name), `\*`, ".*")
	return regexp.MustCompile("^" + pattern + "$").MatchString(squeezeSpace(name))
}

// checkBreaks fails the test unless the entries of one kind in breaks.txt agree with lost, the released names of that
// kind that no longer work.
func checkBreaks(t *testing.T, kind string, lost []string) {
	t.Helper()
	unlisted, stale := compareBreaks(readBreaks(t), kind, lost)
	for _, name := range unlisted {
		t.Errorf("restore this, or list it in testdata/%s/breaks.txt: %s %s", latest.commit, kind, squeezeSpace(name))
	}
	for _, name := range stale {
		t.Errorf("testdata/%s/breaks.txt lists something that is not broken: %s %s", latest.commit, kind, name)
	}
}

// compareBreaks returns the lost names that match no entry of the kind, and the entries that match no lost name.
func compareBreaks(entries []deliberateBreak, kind string, lost []string) (unlisted, stale []string) {
	unlisted = slices.Clone(lost)
	for _, entry := range entries {
		if entry.kind != kind {
			continue
		}
		if !slices.ContainsFunc(lost, entry.matches) {
			stale = append(stale, entry.name)
		}
		unlisted = slices.DeleteFunc(unlisted, entry.matches)
	}
	return unlisted, stale
}

// brokenTests returns the names of a released client's tests that assert behavior which was changed on purpose.
func brokenTests(t *testing.T, kind string) (names []string) {
	for _, entry := range readBreaks(t) {
		if entry.kind == kind {
			names = append(names, entry.name)
		}
	}
	return names
}

func TestBreaksAreInTheChangelog(t *testing.T) {
	changelog := squeezeSpace(string(readFile(t, root, "CHANGELOG.md")))
	for _, entry := range readBreaks(t) {
		if !strings.Contains(changelog, entry.phrase) {
			t.Errorf("CHANGELOG.md lacks the phrase %q, which breaks.txt gives for %s %s", entry.phrase, entry.kind, entry.name)
		}
	}
}

func TestUnlistedAndStaleBreaksAreFound(t *testing.T) {
	entries := []deliberateBreak{{kind: "flag", name: "* --force"}, {kind: "flag", name: "agent --kept"}, {kind: "route", name: "*"}}
	unlisted, stale := compareBreaks(entries, "flag", []string{"send --force", "ca init --force", "send --forced"})
	if !slices.Equal(unlisted, []string{"send --forced"}) || !slices.Equal(stale, []string{"agent --kept"}) {
		t.Errorf("got the unlisted names %q and the stale entries %q", unlisted, stale)
	}
}
