package cli

import (
	"slices"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/command"
)

// receiptLine is what became of a broadcast or a file at one node, in JSON.
type receiptLine struct {
	Node    string   `json:"node"`
	Outcome string   `json:"outcome"` // handled, written, copied, NOT DELIVERED, UNKNOWN or HANDLER FAILED
	Error   string   `json:"error,omitempty"`
	Code    api.Code `json:"code,omitempty"`

	File     string `json:"file,omitempty"` // on this machine
	Path     string `json:"path,omitempty"` // of the file there
	SHA256   string `json:"sha256,omitempty"`
	TimeKept *bool  `json:"time_kept,omitempty"` // with --preserve
}

func failureLines(missed map[string]api.Failure) (lines []receiptLine) {
	for n, f := range missed {
		lines = append(lines, receiptLine{Node: n, Outcome: f.Outcome, Error: f.Error, Code: f.Code})
	}
	return lines
}

// printReceipt prints lines sorted by node, as a table or as JSON.
func printReceipt(c *command.Invocation, lines []receiptLine, asJSON bool) error {
	slices.SortStableFunc(lines, func(a, b receiptLine) int { return strings.Compare(a.Node, b.Node) })
	if asJSON {
		return printEach(c, lines)
	}
	var rows [][]cell
	for _, l := range lines {
		colour := green
		if l.Error != "" {
			colour = red
		}
		rows = append(rows, []cell{{l.Node, bold}, {l.Outcome, colour}, {l.Error, plain}})
	}
	printTable(c, rows)
	return nil
}
