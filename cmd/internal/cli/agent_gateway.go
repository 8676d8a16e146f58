package cli

import (
	"errors"
	"io/fs"
	"os"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/agent"
	"github.com/parley-mesh/parley/cmd/internal/agent/server"
	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/internal/control/api"
	"github.com/parley-mesh/parley/internal/storage/fsutil"
)

type httpOptions struct {
	http, tokenFile, monitor string
	hosts, origins           []string
	monitorHosts             []string
	clients                  int
	behindProxy              bool

	tokenFileFrom, clientsFrom, hostsFrom, originsFrom, monitorHostsFrom command.Source
}

func (o *httpOptions) Flags(f *command.Flags) {
	const heading = "HTTP"
	f.String(&o.http, "http", "serve the HTTP gateway at `ADDRESS`, such as 127.0.0.1:8080; callers need the token (default: off)").
		Heading(heading)
	f.String(&o.tokenFile, "http-token-file", "read the gateway's tokens from `FILE`, one per line, each optionally followed by a scope such as \"subscribe orders.*\" (default: "+agent.EnvToken+", or on loopback a generated token in NAME.token next to the control socket)").
		Heading(heading).Source(&o.tokenFileFrom)
	f.Bool(&o.behindProxy, "http-behind-proxy", "declare that only a TLS proxy can reach the gateway, which has no encryption; required for an --http address other than loopback, unless the agent runs with --insecure and no identity").
		Dangerous().Heading(heading)
	f.Int(&o.clients, "http-clients", "serve at most `N` concurrent WebSockets and event streams").
		Default(server.DefaultClients).Heading(heading).Source(&o.clientsFrom)
	f.List(&o.hosts, "http-host", "accept the host `NAME` in URLs, in addition to localhost and IP addresses; repeatable").
		Heading(heading).Source(&o.hostsFrom)
	f.List(&o.origins, "http-origin", "accept requests from web pages at `ORIGIN`, such as https://app.example.org; repeatable").
		Heading(heading).Source(&o.originsFrom)
	f.String(&o.monitor, "monitor", "serve /metrics, /livez, /readyz and a live status page at `ADDRESS`, without authentication; a bare port such as 7949 binds to loopback (default: off)").
		Heading(heading)
	f.List(&o.monitorHosts, "monitor-host", "accept the host `NAME` in the monitor's URLs, in addition to IP addresses, localhost, and the node and host names; repeatable").
		Heading(heading).Source(&o.monitorHostsFrom)
}

// readHTTP configures the gateway and the monitor. A flag for a disabled server is an error, but the same setting in
// the configuration file or the environment is ignored.
func (o *httpOptions) readHTTP(c *command.Invocation, cfg *agent.Config) error {
	const noGateway = "--%s requires the HTTP gateway; enable it with --http 127.0.0.1:8080"
	switch {
	case o.http != "":
		if o.clients < 1 {
			return usage("--http-clients is %d; it must be positive", o.clients)
		}
		cfg.HTTP = server.HTTPConfig{Addr: o.http, Clients: o.clients, Hosts: o.hosts, Origins: o.origins}
		isSecured := cfg.Cluster.Security != nil || cfg.Invited
		cfg.HTTP.AllowCleartext = o.behindProxy || cfg.Cluster.Insecure && !isSecured
		if err := o.readTokens(c, cfg); err != nil {
			return err
		}
	case o.behindProxy && c.Settings()["http-behind-proxy"].From == command.FromFlag:
		return usage(noGateway, "http-behind-proxy")
	case o.clientsFrom == command.FromFlag:
		return usage(noGateway, "http-clients")
	case o.tokenFileFrom == command.FromFlag:
		return usage(noGateway, "http-token-file")
	case o.hostsFrom == command.FromFlag:
		return usage(noGateway, "http-host")
	case o.originsFrom == command.FromFlag:
		return usage(noGateway, "http-origin")
	}
	switch {
	case o.monitor != "" && o.monitor != "off":
		cfg.Monitor, cfg.MonitorHosts = o.monitor, o.monitorHosts
	case o.monitorHostsFrom == command.FromFlag:
		return usage("--monitor-host requires the monitor; enable it with --monitor 7949")
	}
	return nil
}

func (o *httpOptions) readTokens(c *command.Invocation, cfg *agent.Config) (err error) {
	file, inline := o.tokenFile, c.Getenv(agent.EnvToken)
	if file != "" && inline != "" {
		switch o.tokenFileFrom {
		case command.FromFlag:
			inline = ""
		case command.FromEnv:
			return usage("both %s and %s are set; use only one of them", agent.EnvToken, "PARLEY_HTTP_TOKEN_FILE")
		default:
			file = ""
		}
	}
	var warnings []string
	switch {
	case file != "":
		cfg.HTTP.Tokens, warnings, err = readTokenFile(c, file, fsutil.Read)
		cfg.RereadTokens = tokenRereader(c, file, cfg.HTTP.Tokens)
	case inline != "":
		cfg.HTTP.Tokens, warnings, err = parseTokens(agent.EnvToken, inline)
	}
	for _, w := range warnings {
		c.Notice("warning: %s", w)
	}
	return err
}

// tokenRereader returns an agent.Config.RereadTokens. It checks the type of the file only once, so that replacing a
// regular file with anything else removes its tokens.
func tokenRereader(c *command.Invocation, file string, atStart server.Tokens) func() (server.Tokens, []string, error) {
	info, err := os.Stat(file)
	// On some systems, reopening a descriptor does not rewind it.
	isDescriptor := file == "/dev/stdin" || strings.HasPrefix(file, "/dev/fd/")
	if isDescriptor || err == nil && !info.Mode().IsRegular() {
		return func() (server.Tokens, []string, error) {
			return atStart, []string{file + " can be read only once, so its tokens change only when the agent restarts"}, nil
		}
	}
	return func() (server.Tokens, []string, error) { return readTokenFile(c, file, fsutil.ReadRegular) }
}

func readTokenFile(c *command.Invocation, file string, read func(string, int) ([]byte, error)) (_ server.Tokens, warnings []string, _ error) {
	b, err := read(file, maxTokenFile)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil, usage(`cannot read the HTTP token: %v; create one with "parley keygen --out %s"`, err, file)
	}
	if err != nil {
		return nil, nil, usage("cannot read the HTTP token: %v; --http-token-file must be a readable file that contains only tokens and their scopes", err)
	}
	if isWorldReadable(file) {
		c.Notice(`all users of this machine can read the HTTP token in %s; run "chmod 600 %s"`, file, file)
	}
	return parseTokens(file, string(b))
}

func parseTokens(source, text string) (_ server.Tokens, warnings []string, _ error) {
	tokens, warnings, err := server.ParseTokens(text)
	if err != nil {
		return tokens, nil, usage("%s: %v", source, err)
	}
	for i, w := range warnings {
		warnings[i] = source + ": " + w
	}
	return tokens, warnings, nil
}

func httpText(g api.Gateway) string {
	s := g.URL
	if s != "http://"+g.Addr {
		s += ", bound to " + g.Addr
	}
	if g.TokenFile != "" {
		s += " (token in " + g.TokenFile + ")"
	}
	return s
}
