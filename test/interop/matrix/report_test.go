//go:build integration

package matrix_test

import (
	"fmt"
	"os"
	"slices"
	"strings"
	"testing"
)

const document = "../../../docs/reference/interop.md"

// table describes the cells that TestMatrix requires to pass, and the exceptions.
func table() string {
	var text string
	var exceptions []string
	for _, r := range rows {
		text += " " + r.ours + " |"
	}
	text = "| program | transports |" + text + "\n|" + strings.Repeat(" --- |", 2+len(rows)) + "\n"
	for _, p := range programs {
		tried := slices.DeleteFunc(slices.Clone(schemes), func(s string) bool { return p.note(rows[0], s) != "" })
		text += fmt.Sprintf("| %s | %s |", p.name, strings.Join(tried, ", "))
		for _, r := range rows {
			if p.note(r, "tcp") == "" {
				text += " ok |"
			} else {
				text += " — |"
			}
		}
		text += "\n"
		for _, n := range p.notes {
			exceptions = append(exceptions, n.why)
		}
		for _, c := range p.takes {
			exceptions = append(exceptions, c.why)
		}
	}
	slices.Sort(exceptions)
	return text + "\n- " + strings.Join(slices.Compact(exceptions), ".\n- ") + ".\n"
}

// TestDocument compares the table of docs/reference/interop.md with the matrix; -update writes it.
func TestDocument(t *testing.T) {
	page, err := os.ReadFile(document)
	if err != nil {
		t.Fatal(err)
	}
	text := strings.ReplaceAll(string(page), "\r\n", "\n")
	before, rest, _ := strings.Cut(text, "| program |")
	_, after, _ := strings.Cut(rest, "\n## ")
	want := before + table() + "\n## " + after
	if *update {
		if err := os.WriteFile(document, []byte(want), 0o666); err != nil {
			t.Fatal(err)
		}
	} else if text != want {
		t.Errorf("%s is out of date; -update writes\n%s", document, table())
	}
}
