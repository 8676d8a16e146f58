package authority

import (
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/internal/auth/charter"
	"github.com/parley-mesh/parley/internal/text/display"
)

// entriesOf returns the charter's entries for a name or pattern, oldest first. Only a pattern can have several.
func (ed *Editor) entriesOf(name string) []charter.Entry {
	return ed.draft.State().EntriesOf(name, time.Now())
}

func (ed *Editor) entryOf(name string) (latest charter.Entry, listed bool) {
	entries := ed.entriesOf(name)
	if len(entries) == 0 {
		return latest, false
	}
	return entries[len(entries)-1], true
}

// repeatedEntry returns the earlier invitation whose settings a new one for name inherits. A revoked or withdrawn
// invitation is never inherited from.
func (ed *Editor) repeatedEntry(name string) (charter.Entry, bool) {
	entries := ed.entriesOf(name)
	for i, e := range slices.Backward(entries) {
		isLatest := i == len(entries)-1
		if e.Condition == charter.Invited || isLatest && (e.Condition == charter.Expired || e.Condition == charter.Contested) {
			return e, true
		}
	}
	return charter.Entry{}, false
}

func (ed *Editor) formerTerms(name string) charter.Terms {
	latest := ed.draft.State().LatestGrant(name)
	return charter.Terms{Tags: tagMap(latest.Tags), Issuer: latest.Appointed != 0}
}

func (ed *Editor) termsFor(name string, r Request) charter.Terms {
	terms := r.Terms
	terms.Name = name
	earlier, repeats := ed.repeatedEntry(name)
	if !repeats {
		if former := flagsOf(r.unspecified(ed.formerTerms(name))); former != "" {
			ed.notice("%s previously had %s; settings are not inherited from a revoked or withdrawn invitation, so repeat the command with those flags to keep them", name, former)
		}
		return terms
	}
	kept := r.unspecified(charter.Terms{Tags: tagMap(earlier.Tags), Issuer: earlier.Issuer})
	if len(kept.Tags) > 0 {
		terms.Tags = kept.Tags
	}
	terms.Issuer = terms.Issuer || kept.Issuer
	if flags := flagsOf(kept); flags != "" {
		ed.notice("%s keeps the settings of its earlier invitation: %s", name, flags)
	}
	return terms
}

func (r Request) unspecified(t charter.Terms) charter.Terms {
	if len(r.Tags) > 0 {
		t.Tags = nil
	}
	t.Issuer = t.Issuer && !r.Issuer && !r.NoIssuer
	return t
}

func flagsOf(t charter.Terms) string {
	var flags []string
	if t.Issuer {
		flags = append(flags, "--issuer")
	}
	for _, tag := range tagWords(t.Tags) {
		flags = append(flags, "--tag", display.Word(tag))
	}
	return strings.Join(flags, " ")
}

func tagWords(tags map[string]string) (words []string) {
	for _, key := range slices.Sorted(maps.Keys(tags)) {
		words = append(words, key+"="+tags[key])
	}
	return words
}

func tagMap(words []string) map[string]string {
	tags := make(map[string]string)
	for _, word := range words {
		key, value, _ := strings.Cut(word, "=")
		tags[key] = value
	}
	return tags
}
