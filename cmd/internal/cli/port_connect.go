package cli

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"io"
	"syscall"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/cmd/internal/cli/terminal"
	"github.com/parley-mesh/parley/cmd/internal/transfer/tunnel"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/text/display"
)

func connectCommand() *command.Command {
	return &command.Command{
		Name: "connect", Category: "Ports", Args: "NODE NAME", MinArgs: 2, MaxArgs: 2, ArgumentFlag: "listen",
		Summary: "connect to a port that another node exposes, for ssh, psql, curl or a browser",
		Description: `Connects standard input and output to the port that NODE offers as NAME (with
"parley expose", a [[port]] table, or Listen in Go). If NODE is a @GROUP, each connection
goes to one member that accepts it. For ssh, add this to ~/.ssh/config:

   Host laptop
     ProxyCommand parley connect %n ssh

Closing one direction leaves the other open. The exit code is 0 if both closed cleanly, and
7 if the port is not offered or nothing is listening at its target.

With --listen, the command forwards connections from a local address until it is
interrupted. Anyone who can reach that address connects with this node's permissions. A
connection that cannot be forwarded is reset, and the reason is logged to standard error.`,
		Examples: `
$ parley connect node2 web --listen 127.0.0.1:8080 # until Ctrl-C
$ parley connect @db postgres --listen ./.s.PGSQL.5432 # until Ctrl-C`,
		Options: command.New[connectOptions],
	}
}

type connectOptions struct {
	clusterOptions
	listen string
}

func (o *connectOptions) Flags(f *command.Flags) {
	f.String(&o.listen, "listen", "accept connections at `ADDRESS`: a PORT on loopback, HOST:PORT, or the path of a Unix socket").Alias("l").CommandLineOnly()
	dialFlags(f, &o.wait, &o.timeout).Global()
	o.AgentOptions.Flags(f)
	o.JoinOptions.Flags(f)
	f.CompleteArgs(o.completeNodes)
}

func (o *connectOptions) Run(ctx context.Context, c *command.Invocation) error {
	to := api.PortTarget{Node: c.Arg(0), Name: c.Arg(1), Timeout: o.timeout, Wait: o.wait}
	if err := checkPortTarget(to); err != nil {
		return usage("%v", err)
	}
	if o.listen != "" {
		return command.Interruptible(ctx, func(ctx context.Context) error { return o.serveListener(ctx, c, to) })
	}
	err := command.Interruptible(ctx, func(ctx context.Context) error {
		return o.withConnector(ctx, c, to, func(connect tunnel.Connect) error {
			return connect(ctx, func() tunnel.End { return stdioOf(c) })
		})
	})
	if sig, ok := errors.AsType[*command.SignalError](err); ok && sig.Signal == syscall.SIGHUP {
		return silentError{err} // ssh stops its ProxyCommand with SIGHUP
	}
	return err
}

func (o *connectOptions) serveListener(ctx context.Context, c *command.Invocation, to api.PortTarget) error {
	address, err := parseLocalAddress(o.listen)
	if err != nil {
		return usage("--listen: %v", err)
	}
	listener, err := tunnel.Listen(address)
	if err != nil {
		return err
	}
	defer listener.Close()
	return o.withConnector(ctx, c, to, func(connect tunnel.Connect) error {
		c.Notice("listening at %s for %s of %s", listener.Addr(), to.Name, to.Node)
		notes := noticeLimiter{console: c.Console}
		listener.Serve(ctx, connect, func(err error) { notes.print(err.Error()) })
		return nil
	})
}

func (o *connectOptions) withConnector(ctx context.Context, c *command.Invocation, to api.PortTarget, do func(tunnel.Connect) error) error {
	if len(o.Join) == 0 {
		a, err := o.agent(ctx, c)
		if err != nil {
			return err
		}
		defer a.Close()
		return do(a.Connector(to))
	}
	joining, cancel := context.WithTimeout(ctx, o.timeout)
	defer cancel()
	node, err := o.dial(joining, c)
	if err != nil {
		return err
	}
	defer leaveQuietly(ctx, node)
	return cmp.Or(do(node.Connector(to)), node.FlushConnections(ctx))
}

func stdioOf(c *command.Invocation) tunnel.End {
	out := c.Stdout
	if terminal.IsTerminal(out) {
		out = escapingWriter{out}
	}
	keyboard, _ := c.Stdin.(io.Writer)
	return tunnel.Stdio(c.Stdin, out, terminal.IsTerminal(keyboard))
}

// escapingWriter escapes control characters, so that another node cannot control the terminal.
type escapingWriter struct{ terminal io.Writer }

func (w escapingWriter) Write(b []byte) (int, error) {
	_, err := w.terminal.Write(display.AppendText(nil, bytes.ReplaceAll(b, []byte("\r\n"), []byte("\n"))))
	return len(b), err
}
