package spcat

import (
	"strconv"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/text/humantime"
)

const (
	addressHeading = "Addresses"
	outputHeading  = "Output"
	tlsHeading     = "TLS"
)

// socketOptions are the flags of one role of "parley sp". Their names and letters match nngcat's. Fields for flags
// that the role lacks stay zero.
type socketOptions struct {
	host Host
	role *role

	dial, connect, connectLocal, connectIPC []string
	listen, bind, bindLocal, bindIPC        []string

	data, file string
	dataFrom   command.Source
	lines, all bool
	peers      int
	exec       string
	parallel   int
	subscribe  []string
	count      int
	maxSize    int

	// Durations are strings, because nanocat uses -1 for "never".
	delay, interval, sendTimeout, recvTimeout string
	recvTimeoutFrom                           command.Source

	format                                 string
	formatFrom                             command.Source
	raw, ascii, quoted, hex, msgpack, json bool
	silent                                 bool

	cacert, cert, tlsKey string
	cluster              Cluster // its Insecure and Verbose also apply to the socket
}

func (o *socketOptions) Flags(f *command.Flags) {
	o.addressFlags(f)
	if o.role.sends || o.role.answers {
		f.String(&o.data, "data", "send `TEXT` as the body").Alias("D").Verbatim().Source(&o.dataFrom)
		f.String(&o.file, "file", "read the body from `FILE`, or all of standard input for -").Alias("F", "f")
	}
	if o.role.sends {
		o.sendFlags(f)
	}
	if o.role.hasAll {
		f.Bool(&o.all, "all", "send each message to all peers")
	}
	if o.role.answers {
		f.String(&o.exec, "exec", "run the shell `COMMAND` for each message, and reply with its output").Alias("e").Verbatim()
		f.Int(&o.parallel, "parallel", "with --exec: run up to `N` commands concurrently").Alias("p").Default(4)
	}
	if o.role.subscribes {
		f.List(&o.subscribe, "subscribe", "receive only messages that begin with `PREFIX`; repeatable (default: everything)").Verbatim()
	}
	f.Int(&o.count, "count", o.role.count).Alias("C", "c")
	if o.role.receives {
		o.receiveFlags(f)
	}
	f.Int(&o.maxSize, "recv-maxsz", "maximum size in `BYTES` of a body to receive or send; 0: the upper limit, 16 MiB").Alias("Z").Default(1 << 20)
	o.tlsFlags(f)
	f.Bool(&o.silent, "silent", "write only errors to standard error").Alias("q").Heading(outputHeading)
	f.Bool(&o.cluster.Verbose, "verbose", "log connections and failed attempts to standard error").Alias("v").Heading(outputHeading)
	o.clusterFlags(f)
}

func (o *socketOptions) addressFlags(f *command.Flags) {
	names := completeNames(o.host, &o.cluster)
	f.List(&o.dial, "dial", "connect to `URL|NAME`: an address, or all providers of a name; repeatable").Heading(addressHeading).Complete(names)
	f.List(&o.listen, "listen", "listen on `URL|NAME`: on an address, or on a free port under a name; repeatable").Heading(addressHeading)
	f.List(&o.connectLocal, "connect-local", "connect to `PORT` on 127.0.0.1; repeatable").Alias("l").Heading(addressHeading)
	f.List(&o.bindLocal, "bind-local", "listen on `PORT` of 127.0.0.1; repeatable").Alias("L").Heading(addressHeading)
	f.List(&o.connectIPC, "connect-ipc", "connect to the Unix socket at `PATH`; repeatable").Alias("x").Heading(addressHeading)
	f.List(&o.bindIPC, "bind-ipc", "listen on a Unix socket at `PATH`; repeatable").Alias("X").Heading(addressHeading)
	f.List(&o.connect, "connect", "nanocat's name for --dial").Hidden().Complete(names)
	f.List(&o.bind, "bind", "nanocat's name for --listen").Hidden()
}

func (o *socketOptions) sendFlags(f *command.Flags) {
	f.Bool(&o.lines, "lines", "send each line of standard input as a message, even from a terminal")
	f.String(&o.delay, "delay", "after a peer connects, wait `TIME` before the first message, such as 500ms, or 2 for seconds").Alias("d")
	f.String(&o.interval, "interval", "send every `TIME`, indefinitely unless --count is set").Alias("i")
	f.Int(&o.peers, "peers", "wait for `N` peers before the first message").Default(1)
	f.String(&o.sendTimeout, "send-timeout", "give up when a message is not queued within `TIME`, including the wait for a peer (default: never)")
}

func (o *socketOptions) receiveFlags(f *command.Flags) {
	f.String(&o.recvTimeout, "recv-timeout", "give up when no message arrives for `TIME` (default: never; surveyor: 5s)").Source(&o.recvTimeoutFrom)
	f.String(&o.format, "format", "print bodies as `FORMAT`: line, raw, ascii, quoted, hex, msgpack, json, or no (not at all)").
		Default("line").Choices("line", "raw", "ascii", "quoted", "hex", "msgpack", "json", "no").Source(&o.formatFrom).Heading(outputHeading)
	f.Bool(&o.raw, "raw", "print bodies unchanged, and nothing else").Heading(outputHeading)
	f.Bool(&o.ascii, "ascii", "print bodies with a dot for each byte that is not printable ASCII").Alias("A").Heading(outputHeading)
	f.Bool(&o.quoted, "quoted", "print bodies in quotes, with C-style escapes").Alias("Q").Heading(outputHeading)
	f.Bool(&o.hex, "hex", "print bodies in quotes, as \\xhh").Heading(outputHeading)
	f.Bool(&o.msgpack, "msgpack", "print bodies as MessagePack bin values").Heading(outputHeading)
	f.JSON(&o.json).Heading(outputHeading)
}

func (o *socketOptions) tlsFlags(f *command.Flags) {
	f.String(&o.cacert, "cacert", "TLS: `FILE` with the trusted CAs; a listener then requires client certificates, unless --insecure is set (default: the system's CAs)").
		Heading(tlsHeading)
	f.String(&o.cert, "cert", "TLS: `FILE` with this socket's certificate").Alias("E").Heading(tlsHeading)
	f.String(&o.tlsKey, "tls-key", "TLS: `FILE` with the certificate's private key (default: the --cert file)").Alias("key").Heading(tlsHeading)
	f.Bool(&o.cluster.Insecure, "insecure", "TLS: do not verify the peer's certificate; with --join and no --identity: join an unsecured cluster").Dangerous().
		Alias("k").Heading(tlsHeading)
}

// clusterFlags declares the cluster flags. It cannot use command.JoinOptions.Flags, because nngcat uses -k and --key
// for TLS.
func (o *socketOptions) clusterFlags(f *command.Flags) {
	c := &o.cluster
	f.Seeds(&c.Join, "join", "resolve names without a local agent, through the seed at `HOST:PORT`; repeatable").Heading(command.JoinHeading)
	f.String(&c.Identity, "identity", "with --join: identity `DIRECTORY`").
		Global().Source(&c.IdentityFrom).Heading(command.JoinHeading)
	f.Cluster(&c.Cluster, "with --join: `NAME` of the cluster (default: none)").Heading(command.JoinHeading)
	f.String(&c.KeyFile, "key-file", "with --join: `FILE` with the base64 gossip key").
		Global().Source(&c.KeyFileFrom).Heading(command.JoinHeading)
	f.Profile(&c.Profile, "with --join: gossip timing profile, lan, wan or local (`NAME`)").Heading(command.JoinHeading)
	c.DialFlags(f, command.JoinHeading)
	c.AgentOptions.Flags(f)
}

// parseTime parses s, the value of the named flag, as a duration with a unit or, as in nngcat, a number of seconds.
func parseTime(name, s string) (time.Duration, error) {
	if s == "" || s == "-1" && strings.HasSuffix(name, "-timeout") { // nanocat's "never"
		return 0, nil
	}
	d, ok := humantime.ParseDurationOrSeconds(s)
	if !ok || d < 0 {
		return 0, command.Usage("--%s is %s; use a duration such as 500ms, or 2 for seconds", name, strconv.Quote(s))
	}
	return d, nil
}

func (o *socketOptions) outputFormat() (Format, error) {
	format, given := Line, ""
	set := func(flag string, f Format) error {
		if given != "" {
			return command.Usage("--%s cannot be combined with --%s", given, flag)
		}
		given, format = flag, f
		return nil
	}
	if o.formatFrom.Given() {
		f, err := ParseFormat(o.format)
		if err != nil {
			return "", command.Usage("--format: %v", err)
		}
		if err := set("format", f); err != nil {
			return "", err
		}
	}
	selected := map[Format]bool{Raw: o.raw, ASCII: o.ascii, Quoted: o.quoted, Hex: o.hex, Msgpack: o.msgpack, JSON: o.json}
	for _, f := range []Format{Raw, ASCII, Quoted, Hex, Msgpack, JSON} {
		if selected[f] {
			if err := set(string(f), f); err != nil {
				return "", err
			}
		}
	}
	return format, nil
}
