package cli

import (
	"context"
	"io"
	"os"
	"sync/atomic"

	"github.com/urfave/cli/v2"
)

// Streams are the program's standard streams. Data goes to Stdout, everything else to Stderr.
type Streams struct {
	Stdin          io.Reader
	Stdout, Stderr io.Writer
}

// program is one run of the command line.
type program struct {
	Streams
	app  *cli.App
	env  func(string) (string, bool)
	exit func(int) // ends the process at once

	json      bool // the call has --json
	wroteJSON atomic.Bool
}

// Run runs the program and returns its exit code. args begins with the program's
// name. The end of ctx acts like an interrupt.
func Run(ctx context.Context, args []string, std Streams) int {
	p := &program{Streams: std, env: os.LookupEnv, exit: os.Exit, json: asksForJSON(args)}
	p.app = p.build()
	if before, current, ok := completionRequest(args); ok {
		p.complete(ctx, before, current)
		return 0
	}
	args, err := arrange(p.app, args)
	if err == nil {
		err = p.app.RunContext(ctx, args)
	}
	code := p.report(err)
	p.reportJSON(err, code)
	return code
}

func (p *program) build() *cli.App {
	app := &cli.App{
		Name:                      "parley",
		HelpName:                  "parley",
		Usage:                     "a gossip cluster whose nodes send messages to each other by name",
		HideHelp:                  true,
		HideHelpCommand:           true,
		HideVersion:               true,
		DisableSliceFlagSeparator: true,
		Reader:                    p.Stdin,
		Writer:                    p.Stdout,
		ErrWriter:                 p.Stderr,
		ExitErrHandler:            func(*cli.Context, error) {},
		Commands: []*cli.Command{
			p.agentCommand(), p.demoCommand(),
			p.sendCommand(), p.requestCommand(), p.pushCommand(), p.broadcastCommand(), p.listenCommand(), p.pingCommand(),
			p.publishCommand(), p.subscribeCommand(),
			p.pipeCommand(), p.cpCommand(), p.outboxCommand(),
			p.membersCommand(), p.groupsCommand(), p.addrCommand(), p.eventsCommand(), p.infoCommand(), p.tagsCommand(), p.joinCommand(), p.leaveCommand(),
			p.doctorCommand(), p.topCommand(), p.rttCommand(), p.traceCommand(),
			p.spCommand(), p.surveyCommand(), p.exposeCommand(), p.bridgeCommand(),
			p.caCommand(), p.keysCommand(), p.keygenCommand(),
			p.contextCommand(), p.versionCommand(), p.completionCommand(), p.manCommand(), p.helpCommand(),
		},
	}
	app.Setup() // now, since it overwrites the verbs' full names
	prepareVerbs(app.Commands, app.HelpName)
	return app
}

// prepareVerbs gives verbs their full names and turns off the library's help.
func prepareVerbs(verbs []*cli.Command, parent string) {
	for _, c := range verbs {
		c.HelpName, c.HideHelp, c.HideHelpCommand = parent+" "+c.Name, true, true
		c.OnUsageError = func(_ *cli.Context, err error, _ bool) error { return usage("%v", err) }
		prepareVerbs(c.Subcommands, c.HelpName)
	}
}

// call is one use of a verb.
type call struct {
	*cli.Context
	*program
	from     map[string]source // where each flag's value came from
	selected savedContext      // the context in use, if any
	config   configFile        // of --config, which is read once: it may be a pipe
}

// verb returns the Action of a verb that takes least to most arguments. A negative
// most means no limit.
func (p *program) verb(name string, least, most int, do func(*call) error) cli.ActionFunc {
	return func(parsed *cli.Context) error {
		c, err := p.newCall(parsed, name)
		if err != nil {
			return err
		}
		p.json = c.Bool("json")
		if err := checkArgs(parsed, least, most); err != nil {
			return err
		}
		return do(c)
	}
}
