package cli

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"os"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/agent/admin"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
	"github.com/parley-mesh/parley/cmd/internal/doctor"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

func doctorCommand() *command.Command {
	return &command.Command{
		Name: "doctor", Category: "Cluster", Args: "[NODE]", MaxArgs: 1,
		Summary: "diagnose problems in the cluster and suggest fixes",
		Description: `Collects a status report from every node, and has the nodes check each other's ports. Each
row shows a result (FAIL, WARN, PASS or SKIP) and a stable code. FAIL and WARN rows are
findings: they include evidence and a command to try, and make the exit code 6. A NOTE row is
only informational. On a terminal, PASS and SKIP rows are replaced by a count. With NODE, only
findings that involve that node count.

--gather writes all reports and the agent's counters to a file. The file contains names,
addresses and topics, but no keys, tokens, message bodies, or handler and reload errors. Tag
values appear only in the names of groups that are in use, such as @role=web.`,
		Examples: `
$ parley doctor
$ parley doctor node2 --json --gather report.json`,
		Options: command.New[doctorOptions],
	}
}

type doctorOptions struct {
	clusterOptions
	gather string
	json   bool
}

func (o *doctorOptions) Flags(f *command.Flags) {
	f.String(&o.gather, "gather", "also write the evidence to `FILE`, for a bug report")
	f.JSON(&o.json)
	f.Duration(&o.timeout, "timeout", "wait up to `TIME` for the reports").Alias("T").Default(30 * time.Second).Global()
	o.AgentOptions.Flags(f)
	o.JoinOptions.Flags(f)
	f.CompleteArgs(o.completeNodes)
}

func (o *doctorOptions) Run(ctx context.Context, c *command.Invocation) error {
	return o.withCluster(ctx, c, func(ctx context.Context, m admin.Cluster) error {
		report := bugReport{Program: version()}
		path := o.gather
		if agent, ok := m.(*admin.Client); ok && path != "" {
			info, err := agent.Info(ctx)
			if err != nil {
				return err
			}
			report.Profile, report.Started, report.Stats = info.Profile, info.Started, info.Stats
		}
		node, err := oneNode(ctx, c, m, c.Arg(0))
		if err != nil {
			return err
		}
		view, err := m.Examine(ctx, doctor.Query{Node: node, Gather: path != ""})
		if err != nil {
			return err
		}
		if err := o.printDiagnosis(c, view); err != nil {
			return err
		}
		report.View = view
		if path != "" {
			if err := report.write(path); err != nil {
				return usage("--gather: %v; specify a writable file", err)
			}
			c.Notice("wrote %s", path)
		}
		switch {
		case len(view.Findings) > 0:
			return api.NewFault(api.CodePartial, "", counted(len(view.Findings), "finding")+". "+view.Summary, nil)
		case view.Pending > 0:
			return api.NewFault(api.CodeTimeout, "", counted(view.Pending, "node")+" did not report in time; increase --timeout", nil)
		}
		c.Notice("%s. %s", doctor.Plain(view.Verdict), view.Summary)
		return nil
	})
}

var resultColours = map[doctor.Result]string{doctor.Fail: red, doctor.Warn: yellow, doctor.Note: plain, doctor.Pass: green, doctor.Skip: faint}

func (o *doctorOptions) printDiagnosis(c *command.Invocation, view doctor.View) error {
	if o.json {
		for _, f := range slices.Concat(view.Findings, view.Notes, view.Passed) {
			f.Title, f.Why, f.Do = doctor.Plain(f.Title), doctor.Plain(f.Why), doctor.Plain(f.Do)
			if err := c.PrintJSON(f); err != nil {
				return err
			}
		}
		return nil
	}
	const indent = 27 // offset of the third column
	width := max(40, min(cmp.Or(terminal.Columns(c.Stdout), 100), 120)-indent)
	var rows [][]cell
	brief := terminal.IsTerminal(c.Stdout)
	if !brief {
		for _, f := range view.Passed {
			rows = append(rows, findingRow(f, faint))
		}
		rows = append(rows, nil)
	}
	for _, f := range slices.Concat(view.Notes, view.Findings) {
		rows = append(rows, findingRow(f, bold))
		if !f.Since.IsZero() {
			f.Why += " First seen " + age(f.Since) + " ago."
		}
		for _, line := range slices.Concat(display.Wrap(doctor.Plain(f.Why), width), display.Wrap(doctor.Plain(f.Do), width)) {
			rows = append(rows, []cell{2: {line, plain}})
		}
		if f.Command != "" {
			rows = append(rows, []cell{2: {"$ " + f.Command, plain}})
		}
		rows = append(rows, nil)
	}
	printTable(c, rows)
	if brief {
		printTable(c, [][]cell{{{countChecks(view.Passed), plain}}})
	}
	return nil
}

func countChecks(checks []doctor.Finding) string {
	skipped := 0
	for _, f := range checks {
		if f.Result == doctor.Skip {
			skipped++
		}
	}
	text := counted(len(checks)-skipped, "check") + " passed"
	if skipped > 0 {
		text += sprintf("; %d did not apply", skipped)
	}
	return text + "."
}

func findingRow(f doctor.Finding, colour string) []cell {
	return []cell{{string(f.Result), resultColours[f.Result]}, {f.Code, colour}, {doctor.Plain(f.Title), colour}}
}

// bugReport is the file that --gather writes. It copies only selected fields of api.Info, because the others may hold
// secrets.
type bugReport struct {
	Program build     `json:"program"`
	Profile string    `json:"profile,omitempty"`
	Started time.Time `json:"started,omitzero"`
	doctor.View
	Stats any `json:"stats,omitempty"`
}

func (r bugReport) write(path string) error {
	b, err := json.MarshalIndent(r, "", "  ")
	if err != nil {
		return err
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_TRUNC, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(append(b, '\n'))
	return errors.Join(err, f.Close())
}
