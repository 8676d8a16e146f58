package spcat

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/sp"
)

func SPCommand(host Host) *command.Command {
	cmd := &command.Command{
		Name: "sp", Category: "nanomsg, NNG",
		Summary: "open a nanomsg or NNG (SP) socket, by address or by name",
		Description: `Opens one Scalability Protocols (SP) socket, like nngcat. The peer can be any SP program:
NNG, nanomsg, mangos, pynng or another "parley sp". Either side may start first, and a lost
connection is redialed.

An address is a URL or a name in the cluster:
  tcp://HOST:PORT        also tls+tcp://, tcp4:// and tcp6://
  ipc://PATH             also unix://
  ws://HOST:PORT/PATH    also wss://
  --listen NAME          the local agent's node offers NAME on a free port
  --dial NAME            all nodes that offer NAME, as they come and go
  parley://NODE/NAME     NAME on one node

The flags of nngcat and nanocat are accepted: "parley sp --req0 --dial URL -Dhi -Q" is
"parley sp req --dial URL --data hi --quoted". Unlike in those tools, durations may have
units, bodies are printed by default, a sender waits until its messages are written, and a
timeout gives exit code 5. docs/reference/interop.md lists all differences.`,
		Examples: `
$ parley sp pull --listen tcp://127.0.0.1:5555 &
$ parley sp push --dial tcp://127.0.0.1:5555 -D "Hello world" --count 1000
$ parley sp rep --listen shout --exec 'tr a-z A-Z' &
$ parley sp req --dial shout -D hello`,
		Options: func() command.Options { return &nngcatOptions{host: host} },
		Rewrite: nngcatForms,
	}
	for _, r := range roles() {
		cmd.Subcommands = append(cmd.Subcommands, &command.Command{
			Name: r.name, Aliases: r.aliases, Summary: r.summary, Description: r.about, Examples: r.examples,
			Headings: []string{addressHeading, outputHeading, tlsHeading, command.AgentHeading, command.JoinHeading},
			Options:  func() command.Options { return &socketOptions{host: host, role: r} },
		})
	}
	return cmd
}

type socketRun struct {
	*command.Invocation
	opts      *socketOptions
	role      *role
	addresses []address
	cfg       sp.Config
	times     Times
	delay     time.Duration
	interval  time.Duration
	body      []byte // of --data or --file
	hasBody   bool
	intake    *Intake // nil if the role receives nothing

	// role.open sets sock, and the functions below that the role supports.
	sock     *sp.Socket
	send     Sender
	receive  Receiver
	ask      Asker
	joinMesh func(node sp.Node, name string) (string, error) // listens on and dials the same name; only for bus
	shutdown func(context.Context) error
	missing  int // respondents that did not answer, summed over all surveys
}

func (o *socketOptions) Run(ctx context.Context, c *command.Invocation) error {
	s := &socketRun{Invocation: c, opts: o, role: o.role}
	if err := s.read(); err != nil {
		return err
	}
	return command.Interruptible(ctx, func(ctx context.Context) error {
		run := func(ctx context.Context, node sp.Node) error { return s.explain(ctx, s.run(ctx, node)) }
		if !slices.ContainsFunc(s.addresses, func(a address) bool { return a.url == "" }) {
			return run(ctx, nil)
		}
		// PARLEY_KEY is read directly, because --key is nngcat's TLS flag.
		cluster := o.cluster
		cluster.Key, cluster.KeyFrom = c.Getenv("PARLEY_KEY"), command.FromEnv
		return o.host.WithNode(ctx, c, cluster, run)
	})
}

func (s *socketRun) read() (err error) {
	o := s.opts
	s.addresses, err = o.addresses()
	if err != nil {
		return err
	}
	if err := s.readTimes(); err != nil {
		return err
	}
	switch {
	case o.count < 0:
		return command.Usage("--count must be at least 0")
	case s.role.sends && o.peers < 0:
		return command.Usage("--peers must be at least 0")
	case s.role.answers && (o.parallel < 1 || o.parallel > 256):
		return command.Usage("--parallel must be between 1 and 256")
	case o.maxSize < 0 || o.maxSize > sp.HardMaxMessage:
		return command.Usage("--recv-maxsz must be between 0 and %d", sp.HardMaxMessage)
	}
	s.cfg.MaxMessage = cmp.Or(o.maxSize, sp.HardMaxMessage)
	s.cfg.TLS, err = o.tlsConfig(s.addresses)
	if err != nil {
		return err
	}
	s.cfg.Logger = s.logger()
	if s.role.receives {
		format, err := o.outputFormat()
		if err != nil {
			return err
		}
		s.intake = &Intake{Idle: s.times.Receive, Printer: &Printer{
			Out: s.Stdout, Format: format, Terminal: terminal.IsTerminal(s.Stdout), Kind: s.role.name,
			JSON: func(r Record) error { return s.PrintJSON(r) },
		}}
	}
	return s.readBody()
}

func (s *socketRun) readTimes() (err error) {
	for _, t := range []struct {
		flag, value string
		field       *time.Duration
	}{
		{"send-timeout", s.opts.sendTimeout, &s.times.Send},
		{"recv-timeout", s.opts.recvTimeout, &s.times.Receive},
		{"delay", s.opts.delay, &s.delay},
		{"interval", s.opts.interval, &s.interval},
	} {
		*t.field, err = parseTime(t.flag, t.value)
		if err != nil {
			return err
		}
	}
	if !s.opts.recvTimeoutFrom.Given() {
		s.times.Receive = s.role.recvTimeout
	}
	return nil
}

func (s *socketRun) readBody() (err error) {
	data, file := s.opts.dataFrom.Given(), s.opts.file
	switch {
	case s.opts.lines && (data || file != ""):
		return command.Usage("--lines cannot be combined with --data or --file")
	case data && file != "":
		return command.Usage("--data cannot be combined with --file")
	case data:
		s.body, s.hasBody = []byte(s.opts.data), true
		if len(s.body) > s.cfg.MaxMessage {
			return tooLarge(&TooLongError{What: "--data", Limit: s.cfg.MaxMessage})
		}
		return nil
	case file == "":
		return nil
	}
	what, in := "standard input", s.Stdin
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return command.Usage("cannot read the body: %v", err)
		}
		defer f.Close()
		what, in = file, f
	}
	s.body, err = ReadAll(what, in, s.cfg.MaxMessage)
	s.hasBody = true
	if long, ok := errors.AsType[*TooLongError](err); ok {
		return tooLarge(long)
	}
	if err != nil {
		return command.Usage("%v", err)
	}
	return nil
}

func tooLarge(err *TooLongError) error {
	return api.NewFault(api.CodeTooLarge, api.NotDelivered, fmt.Sprintf("%v (%s); you can raise it up to %d with --recv-maxsz on both sides", err, api.NotDelivered, sp.HardMaxMessage), err)
}

// input returns nil if there is nothing to send.
func (s *socketRun) input(ctx context.Context) Input {
	switch {
	case s.hasBody:
		return Repeat(s.body, s.opts.count, s.interval)
	case s.opts.lines || s.HasInput():
		count := s.opts.count
		if s.role.duplex {
			count = 0 // --count counts received messages
		}
		return Lines(ctx, s.Stdin, s.cfg.MaxMessage, count, s.interval)
	}
	return nil
}

func (s *socketRun) note(format string, args ...any) {
	if !s.opts.silent {
		s.Notice(format, args...)
	}
}

// logger returns the socket's logger. Without --verbose it omits failed dials,
// which awaitPeers reports.
func (s *socketRun) logger() *slog.Logger {
	level := slog.LevelWarn
	switch {
	case s.opts.silent:
		level = slog.LevelError
	case s.opts.cluster.Verbose:
		level = slog.LevelDebug
	}
	h := slog.Handler(slog.NewTextHandler(s.Stderr, &slog.HandlerOptions{Level: level}))
	if !s.opts.cluster.Verbose {
		h = withoutRetries{h}
	}
	return slog.New(h)
}

// withoutRetries drops the records of failures that will be retried.
type withoutRetries struct{ slog.Handler }

func (h withoutRetries) Handle(ctx context.Context, r slog.Record) error {
	retried := false
	r.Attrs(func(a slog.Attr) bool {
		retried = retried || a.Key == "retry_within"
		return true
	})
	if retried {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

var errNoInput = errors.New("nothing to send; use --data, --file, or lines on standard input")
