package cli

import (
	"context"
	"io"
	"os"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/spcat"
	"github.com/parley-mesh/parley/cmd/internal/handler/shell"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

// Streams are the program's standard streams. Data goes to Stdout, everything else to Stderr.
type Streams struct {
	Stdin          io.Reader
	Stdout, Stderr io.Writer
}

// Run runs the program and returns its exit code. args begins with the program's name. Cancelling ctx acts like an
// interrupt.
func Run(ctx context.Context, args []string, std Streams) int {
	console := &command.Console{Stdin: std.Stdin, Stdout: std.Stdout, Stderr: std.Stderr, LookupEnv: os.LookupEnv}
	defer console.CloseLogs()
	err := newProgram().Run(ctx, console, args)
	code := report(console, err)
	reportJSON(console, err, code)
	return code
}

func newProgram() *command.Program {
	v := version()
	date, _, _ := strings.Cut(v.Time, "T")
	return &command.Program{
		Daemon:  "agent",
		Summary: "a gossip cluster whose nodes send messages to each other by name",
		Commands: []*command.Command{
			agentCommand(), initCommand(), demoCommand(),
			sendCommand(), requestCommand(), pushCommand(), broadcastCommand(), listenCommand(), pingCommand(),
			publishCommand(), subscribeCommand(), pipeCommand(), cpCommand(), outboxCommand(),
			spcat.ExposeCommand(spHost{}), connectCommand(),
			membersCommand(), groupsCommand(), subscriptionsCommand(), addrCommand(), eventsCommand(), infoCommand(),
			tagsCommand(), mapCommand(), joinCommand(), leaveCommand(), reloadCommand(),
			doctorCommand(), topCommand(), rttCommand(), traceCommand(),
			spCommand(), spcat.SurveyCommand(spHost{}), spcat.BridgeCommand(spHost{}),
			caCommand(), keysCommand(), keygenCommand(),
			contextCommand(), versionCommand(),
			command.CompletionCommand(), command.ManCommand(v.Version, date), command.HelpCommand(),
		},
		Common:          commonCommands,
		Description:     introduction,
		Examples:        firstExamples,
		Topics:          helpTopics(),
		Tables:          []command.Table{handlerTables, eventHandlerTables, portTables},
		ForeignCommands: foreignCommands,
		ForeignFlag:     foreignFlagAdvice,
	}
}

func Main() {
	shell.ReapOrphans()
	os.Exit(Run(context.Background(), os.Args, Streams{Stdin: os.Stdin, Stdout: os.Stdout, Stderr: os.Stderr}))
}

// These are the size limits for files that the program reads into memory. docs/reference/limits.md lists them.
const (
	maxTokenFile    = 64 * fsutil.KiB
	maxIdentityFile = 1 * fsutil.MiB // as in package identity
	maxPEMFile      = 4 * fsutil.MiB // a system CA bundle is about 250 KiB
)
