package spcat

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
	"github.com/parley-mesh/parley/sp"
)

func SurveyCommand(host Host) *command.Command {
	return &command.Command{
		Name: "survey", Category: "nanomsg, NNG", Args: "NAME [QUESTION]", MinArgs: 1, MaxArgs: 2,
		Summary: "ask all providers of a name and list the missing answers",
		Description: `Sends QUESTION to every respondent that offers NAME, and prints one answer per line. Finishes
when all respondents have answered or failed, or after --timeout. Missing respondents are
listed on standard error with the reason, and the exit code is 6. Bodies are quoted. --json
prints them as "body", or as "body_base64" if they are not text.

A respondent is "parley sp respondent --listen NAME", a Go program that uses sp.Respondent,
or any SP respondent offered with "parley expose".`,
		Examples: `
$ parley sp respondent --listen load --exec uptime &
$ parley survey load "how busy are you?"
$ parley survey load --json ''`,
		Options: func() command.Options { return &surveyOptions{host: host} },
	}
}

// surveyLine is the JSON record of one respondent.
type surveyLine struct {
	Node   string  `json:"node"`
	URL    string  `json:"url"`
	Millis float64 `json:"time_ms,omitempty"`
	Body   *string `json:"body,omitempty"`
	Base64 *string `json:"body_base64,omitempty"`
	Error  string  `json:"error,omitempty"` // why there is no answer
}

type surveyOptions struct {
	host    Host
	file    string
	json    bool
	timeout time.Duration
	cluster Cluster
}

func (o *surveyOptions) Flags(f *command.Flags) {
	f.String(&o.file, "file", "read the question from `FILE`").Alias("f")
	f.JSON(&o.json)
	f.Timeout(&o.timeout)
	o.cluster.Flags(f)
	f.CompleteArgs(o.completeName)
}

func (o *surveyOptions) completeName(ctx context.Context, c *command.Invocation) (names []string) {
	if len(c.Args) > 0 {
		return nil
	}
	for _, offer := range o.host.Offers(ctx, c, o.cluster, "respondent") {
		names = append(names, offer.Name)
	}
	return names
}

func (o *surveyOptions) Run(ctx context.Context, c *command.Invocation) error {
	name := c.Arg(0)
	if _, err := sp.ServiceName(name, "respondent"); err != nil {
		return command.Usage("%s is not a valid name: %v", strconv.Quote(name), err)
	}
	question, err := o.host.Body(c, 1, o.file)
	if err != nil {
		return err
	}
	return command.Timed(ctx, o.timeout, func(ctx context.Context) error {
		return o.host.WithNode(ctx, c, o.cluster, func(ctx context.Context, node sp.Node) error {
			v, err := sp.NewSurveyor(sp.Config{Logger: o.logger(c)})
			if err != nil {
				return err
			}
			defer v.Close()
			if err := v.Follow(node, name); err != nil {
				return err
			}
			sv, err := v.Survey(ctx, question)
			if err != nil {
				return lookupFault(ctx, err)
			}
			return o.print(c, name, sv)
		})
	})
}

func (o *surveyOptions) logger(c *command.Invocation) *slog.Logger {
	if !o.cluster.Verbose {
		return slog.New(slog.DiscardHandler)
	}
	return warningLog(c, true)
}

func (o *surveyOptions) print(c *command.Invocation, name string, sv *sp.Survey) error {
	answers := 0
	for a := range sv.Answers() {
		answers++
		var err error
		if o.json {
			l := surveyLine{Node: a.Node, URL: a.URL, Millis: float64(a.After.Microseconds()) / 1000}
			l.Body, l.Base64 = api.BodyText(a.Body)
			err = c.PrintJSON(l)
		} else {
			err = c.Print(fmt.Sprintf("%s %q\n", a.Node, a.Body))
		}
		if err != nil {
			return err
		}
	}
	missing := sv.Missing()
	for _, m := range missing {
		if !o.json {
			c.Notice("%s is missing: %s", m.Node, o.whyMissing(m))
			continue
		}
		if err := c.PrintJSON(surveyLine{Node: m.Node, URL: m.URL, Error: m.Err.Error()}); err != nil {
			return err
		}
	}
	switch {
	case len(missing) > 0:
		return api.NewFault(api.CodePartial, "", fmt.Sprintf("survey of %s: %d of %s did not answer; \"parley members\" lists the live nodes",
			strconv.Quote(name), len(missing), display.Count(answers+len(missing), "respondent")), nil)
	case answers == 0:
		return api.NewFault(api.CodeNoService, "", fmt.Sprintf(`no node offers %s as a respondent; start one with "parley sp respondent --listen %s"`, strconv.Quote(name), name), nil)
	}
	return nil
}

func (o *surveyOptions) whyMissing(m sp.Missing) string {
	if errors.Is(m.Err, sp.ErrNoAnswer) && errors.Is(m.Err, context.DeadlineExceeded) {
		return fmt.Sprintf("no answer within %v", o.timeout)
	}
	return display.Line(m.Err.Error())
}

func lookupFault(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return api.NewFault(api.CodeTimeout, api.NotDelivered, "the agent did not list the providers of the name: "+err.Error(), err)
	}
	return err
}
