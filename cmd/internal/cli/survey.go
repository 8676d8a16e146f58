package cli

import (
	"context"
	"errors"
	"strconv"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/display"
	"github.com/parley-mesh/parley/sp"
	"github.com/urfave/cli/v2"
)

func (p *program) surveyCommand() *cli.Command {
	return &cli.Command{
		Name: "survey", Category: "SP sockets", ArgsUsage: "NAME [QUESTION]",
		Usage: "ask all providers of a name and list the missing answers",
		Description: `Sends QUESTION to every respondent that offers NAME and prints each answer on a
line. Ends when all have answered or died, or after --timeout. Standard error then
names the missing respondents with the reason, and the exit code is 6. Bodies are
quoted; --json has them as "body", or as "body_base64" when they are not text.

A respondent is "parley sp respondent --listen NAME", a Go program with
sp.Respondent, or any SP respondent after "parley expose".`,
		CustomHelpTemplate: `
$ parley sp respondent --listen load --exec uptime &
$ parley survey load "how busy are you?"
$ parley survey load --json ''`,
		Flags: mailFlags(
			text("file", "f", "read the question from `FILE`", ""),
			jsonFlag()),
		Action: p.verb("survey", 1, 2, (*call).survey),
	}
}

// surveyLine is what became of a survey at one respondent, in JSON.
type surveyLine struct {
	Node   string  `json:"node"`
	URL    string  `json:"url"`
	Millis float64 `json:"time_ms,omitempty"`
	Body   *string `json:"body,omitempty"`
	Base64 *string `json:"body_base64,omitempty"`
	Error  string  `json:"error,omitempty"` // why there is no answer
}

func (c *call) survey() error {
	name := c.Args().First()
	if _, err := sp.ServiceName(name, "respondent"); err != nil {
		return usage("%s cannot be offered as a name: %v", quote(name), err)
	}
	question, err := c.body(1)
	if err != nil {
		return err
	}
	return c.timed(func(ctx context.Context) error {
		return c.directory(ctx, func(ctx context.Context, dir sp.Directory) error {
			v, err := sp.NewSurveyor(sp.Config{Logger: verboseLog(c.typed, c.Bool("verbose"))})
			if err != nil {
				return err
			}
			defer v.Close()
			if err := v.Follow(dir, name); err != nil {
				return err
			}
			sv, err := v.Survey(ctx, question)
			if err != nil {
				return c.noNames(ctx, err)
			}
			return c.surveyed(name, sv)
		})
	})
}

// surveyed prints what becomes of a survey.
func (c *call) surveyed(name string, sv *sp.Survey) error {
	answers := 0
	for a := range sv.Answers() {
		answers++
		var err error
		if c.Bool("json") {
			l := surveyLine{Node: a.Node, URL: a.URL, Millis: millis(a.After)}
			l.Body, l.Base64 = api.BodyText(a.Body)
			err = c.line(l)
		} else {
			_, err = c.Stdout.Write([]byte(sprintf("%s %s\n", a.Node, strconv.Quote(string(a.Body)))))
		}
		if err != nil {
			return err
		}
	}
	missing := sv.Missing()
	for _, m := range missing {
		if !c.Bool("json") {
			c.say("%s is missing: %s", m.Node, c.whyMissing(m))
			continue
		}
		if err := c.line(surveyLine{Node: m.Node, URL: m.URL, Error: m.Err.Error()}); err != nil {
			return err
		}
	}
	switch {
	case len(missing) > 0:
		return api.NewFault(api.CodePartial, "", sprintf("survey of %s: %d of %s did not answer; \"parley members\" lists the live nodes",
			quote(name), len(missing), counted(answers+len(missing), "respondent")), nil)
	case answers == 0:
		return api.NewFault(api.CodeNoService, "", sprintf("nobody offers %s as a respondent; start one with \"parley sp respondent --listen %s\"", quote(name), name), nil)
	}
	return nil
}

// whyMissing says why a respondent did not answer.
func (c *call) whyMissing(m sp.Missing) string {
	if errors.Is(m.Err, sp.ErrNoAnswer) && errors.Is(m.Err, context.DeadlineExceeded) {
		return sprintf("no answer within %v", c.Duration("timeout"))
	}
	return display.Line(m.Err.Error())
}

// noNames is the fault for a directory that did not say who offers a name.
func (c *call) noNames(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return api.NewFault(api.CodeTimeout, api.NotDelivered, "the agent did not list the providers of the name: "+err.Error(), err)
	}
	return err
}
