package cli

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"slices"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/spcat"
	"github.com/parley-mesh/parley/sp"
	"github.com/urfave/cli/v2"
)

func (p *program) spCommand() *cli.Command {
	cmd := &cli.Command{
		Name: "sp", Category: "SP sockets", ArgsUsage: "",
		Usage: "open a socket of any SP pattern, by address or by name",
		Description: `Opens one SP socket, as nngcat does. The peer may be any SP program: NNG, nanomsg,
mangos, pynng or another "parley sp". Either side may start first, and a lost
connection is dialed again.

An address is a URL or a name in the cluster:
  tcp://HOST:PORT        also tls+tcp://, tcp4:// and tcp6://
  ipc://PATH             also unix://
  ws://HOST:PORT/PATH    also wss://
  --listen NAME          the local agent's node offers NAME on a free port
  --dial NAME            all nodes that offer NAME, as they come and go
  parley://NODE/NAME     one node's offer

The flags of nngcat and nanocat work: "parley sp --req0 --dial URL -Dhi -Q" is
"parley sp req --dial URL --data hi --quoted". Times may have units. Unlike there,
bodies are printed by default, a sender waits until its messages are written, and
a timeout is exit code 5. docs/interop.md lists all differences.`,
		CustomHelpTemplate: `
$ parley sp pull --listen tcp://127.0.0.1:5555 &
$ parley sp push --dial tcp://127.0.0.1:5555 -D "Hello world" --count 1000
$ parley sp rep --listen shout --exec 'tr a-z A-Z' &
$ parley sp req --dial shout -D hello`,
		Flags:  hidden(nngcatFlags()),
		Action: p.verb("sp", 0, 0, (*call).spLikeNngcat),
	}
	for _, v := range spVerbs() {
		cmd.Subcommands = append(cmd.Subcommands, &cli.Command{
			Name: v.name, Aliases: v.aliases, Usage: v.usage, Description: v.about, CustomHelpTemplate: v.examples, Flags: v.flags(),
			Action: p.verb("sp", 0, 0, func(c *call) error { return c.sp(v) }),
		})
	}
	return cmd
}

// nngcatFlags are all flags, and nngcat's for the roles.
func nngcatFlags() []cli.Flag {
	var all []cli.Flag
	known := map[string]bool{}
	add := func(flags []cli.Flag) {
		for _, f := range flags {
			if !known[f.Names()[0]] {
				known[f.Names()[0]] = true
				all = append(all, f)
			}
		}
	}
	for _, v := range spVerbs() {
		add(v.flags())
		for _, name := range v.nngcat {
			add([]cli.Flag{boolean(name, "", "the role "+v.name)})
		}
	}
	add([]cli.Flag{
		boolean("async", "", "no effect: connections are always made in the background"),
		text("socket-name", "", "no effect: nanocat's `NAME` for statistics", ""),
		boolean("version", "V", "print the version"),
		boolean("compat", "", "--pair is the first version of the protocol, as with nanocat"),
	})
	return all
}

// spLikeNngcat takes the role from a flag.
func (c *call) spLikeNngcat() error {
	if c.Bool("version") {
		_, err := c.Stdout.Write([]byte("parley " + version().String() + "\n"))
		return err
	}
	var found *spVerb
	for _, v := range spVerbs() {
		if v.name == "pair" && c.Bool("compat") {
			v.nngcat = append(v.nngcat, "pair")
		}
		if v.name == "peer" && c.Bool("compat") {
			v.nngcat = slices.DeleteFunc(v.nngcat, func(s string) bool { return s == "pair" })
		}
		for _, name := range v.nngcat {
			if !c.Bool(name) {
				continue
			}
			if found != nil && found.name != v.name {
				return usage("a socket has one role; choose %s or %s", found.name, v.name)
			}
			found = v
		}
	}
	if found == nil {
		return usage("which role? \"parley help sp\" lists them")
	}
	own := make(map[string]bool)
	for _, f := range found.flags() {
		own[f.Names()[0]] = true
	}
	for name, from := range c.from {
		if from == fromFlag && !own[name] && !slices.Contains(found.nngcat, name) && name != "async" && name != "compat" && name != "socket-name" {
			return usage("%s has no --%s; \"parley help sp %s\" lists its flags", found.name, name, found.name)
		}
	}
	return c.sp(found)
}

// spSession is one "parley sp" that runs.
type spSession struct {
	*call
	verb      *spVerb
	addresses []spAddress
	cfg       sp.Config
	times     spcat.Times
	delay     time.Duration
	interval  time.Duration
	count     int
	body      []byte // of --data or --file
	hasBody   bool
	take      *spcat.Intake // what comes in

	// Of the socket; made by the verb's open.
	sock     *sp.Socket
	send     spcat.Sender
	receive  spcat.Receiver
	ask      spcat.Asker
	joinName func(node sp.Node, name string) (string, error) // nil: a name is offered or followed
	shutdown func(context.Context) error
	missing  int // answers that did not come, of all surveys
}

func (c *call) sp(v *spVerb) error {
	s := &spSession{call: c, verb: v}
	if err := s.read(); err != nil {
		return err
	}
	return c.interruptible(func(ctx context.Context) error {
		run := func(ctx context.Context, node sp.Node) error { return s.explain(ctx, s.run(ctx, node)) }
		if !slices.ContainsFunc(s.addresses, func(a spAddress) bool { return a.url == "" }) {
			return run(ctx, nil)
		}
		// The gossip key is that of the file or the environment: --key is nngcat's, for TLS.
		o := c.cluster()
		o.Key, o.KeyFrom = c.Getenv("PARLEY_KEY"), fromEnv
		return o.directory(ctx, c.typed, run)
	})
}

// read reads the flags.
func (s *spSession) read() (err error) {
	if s.addresses, err = s.spAddresses(); err != nil {
		return err
	}
	for name, d := range map[string]*time.Duration{
		"send-timeout": &s.times.Send, "recv-timeout": &s.times.Receive, "delay": &s.delay, "interval": &s.interval,
	} {
		if *d, err = s.spTime(name); err != nil {
			return err
		}
	}
	if s.from["recv-timeout"] == fromDefault {
		s.times.Receive = s.verb.patience
	}
	if s.count = s.Int("count"); s.count < 0 {
		return usage("--count must be at least 0")
	}
	if s.verb.sends && s.Int("peers") < 0 {
		return usage("--peers must be at least 0")
	}
	if s.verb.answers && (s.Int("parallel") < 1 || s.Int("parallel") > 256) {
		return usage("--parallel must be between 1 and 256")
	}
	if s.cfg.MaxMessage = s.Int("recv-maxsz"); s.cfg.MaxMessage == 0 {
		s.cfg.MaxMessage = sp.HardMaxMessage
	}
	if s.cfg.MaxMessage < 0 || s.cfg.MaxMessage > sp.HardMaxMessage {
		return usage("--recv-maxsz must be between 0 and %d", sp.HardMaxMessage)
	}
	if s.cfg.TLS, err = s.spTLS(s.addresses); err != nil {
		return err
	}
	s.cfg.Logger = s.logger()
	if s.verb.receives {
		format, err := s.spFormat()
		if err != nil {
			return err
		}
		s.take = &spcat.Intake{Idle: s.times.Receive, Printer: &spcat.Printer{
			Out: s.Stdout, Format: format, Terminal: isTerminal(s.Stdout), Kind: s.verb.name, JSON: func(r spcat.Record) error { return s.line(r) },
		}}
	}
	return s.readBody()
}

// readBody reads --data or --file.
func (s *spSession) readBody() (err error) {
	data, file := s.from["data"] > fromDefault, s.String("file")
	switch {
	case s.Bool("lines") && (data || file != ""):
		return usage("--lines cannot be combined with --data or --file")
	case data && file != "":
		return usage("--data cannot be combined with --file")
	case data:
		s.body, s.hasBody = []byte(s.String("data")), true
		if len(s.body) > s.cfg.MaxMessage {
			return tooLarge(&spcat.TooLongError{What: "--data", Limit: s.cfg.MaxMessage})
		}
		return nil
	case file == "":
		return nil
	}
	what, in := "standard input", s.Stdin
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return usage("the body could not be read: %v", err)
		}
		defer f.Close()
		what, in = file, f
	}
	s.body, err = spcat.ReadAll(what, in, s.cfg.MaxMessage)
	s.hasBody = true
	if long, ok := errors.AsType[*spcat.TooLongError](err); ok {
		return tooLarge(long)
	}
	if err != nil {
		return usage("%v", err)
	}
	return nil
}

func tooLarge(err *spcat.TooLongError) error {
	return api.NewFault(api.CodeTooLarge, api.NotDelivered, sprintf("%v (%s); --recv-maxsz can raise it to %d on both sides", err, api.NotDelivered, sp.HardMaxMessage), err)
}

// input is what there is to send: the body that was given, or the lines of standard
// input, or nil.
func (s *spSession) input(ctx context.Context) spcat.Input {
	switch {
	case s.hasBody:
		return spcat.Repeat(s.body, s.count, s.interval)
	case s.Bool("lines") || !isTerminal(s.Stdin):
		count := s.count
		if s.verb.talks {
			count = 0 // it is of what comes
		}
		return spcat.Lines(ctx, s.Stdin, s.cfg.MaxMessage, count, s.interval)
	}
	return nil
}

// tell says something for people, unless they want silence.
func (s *spSession) tell(format string, args ...any) {
	if !s.Bool("silent") {
		s.say(format, args...)
	}
}

// logger is what the socket tells of its troubles. That it cannot connect yet is said
// elsewhere.
func (s *spSession) logger() *slog.Logger {
	level := slog.LevelWarn
	switch {
	case s.Bool("silent"):
		level = slog.LevelError
	case s.Bool("verbose"):
		level = slog.LevelDebug
	}
	h := slog.Handler(slog.NewTextHandler(s.Stderr, &slog.HandlerOptions{Level: level}))
	if !s.Bool("verbose") {
		h = patientHandler{h}
	}
	return slog.New(h)
}

// patientHandler leaves out what will be tried again.
type patientHandler struct{ slog.Handler }

func (h patientHandler) Handle(ctx context.Context, r slog.Record) error {
	again := false
	r.Attrs(func(a slog.Attr) bool {
		again = again || a.Key == "retry_within"
		return true
	})
	if again {
		return nil
	}
	return h.Handler.Handle(ctx, r)
}

// errNothing says that there is nothing to send.
var errNothing = errors.New("there is nothing to send; give --data, --file, or lines on standard input")
