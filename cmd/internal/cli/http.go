package cli

import (
	"errors"
	"io/fs"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/api"
	"github.com/parley-mesh/parley/cmd/internal/server"
	"github.com/parley-mesh/parley/cmd/internal/socket"
	"github.com/parley-mesh/parley/internal/boundedfile"
	"github.com/urfave/cli/v2"
)

// envToken holds the gateway's token. There is no such flag, because all users can read command lines.
const envToken = "PARLEY_HTTP_TOKEN"

func httpFlags() []cli.Flag {
	return []cli.Flag{
		text("http", "", "serve the HTTP gateway at `ADDRESS`, such as 127.0.0.1:8080; callers need the token (default: off)", ""),
		text("http-token-file", "", "read the gateway's token from `FILE` (default: "+envToken+"; else, on loopback, a new token in NAME.token beside the control socket)", ""),
		list("http-host", "", "accept this host `NAME` in URLs, beside localhost and IP addresses; repeatable"),
		list("http-origin", "", "accept web pages of this `ORIGIN`, such as https://app.example.org; repeatable"),
	}
}

// listenHTTP binds the gateway's address. It returns nil without --http.
func (c *call) listenHTTP(control *socket.Socket) (*server.HTTPListener, error) {
	addr := c.String("http")
	if addr == "" {
		for _, name := range []string{"http-token-file", "http-host", "http-origin"} {
			if c.from[name] == fromFlag {
				return nil, usage("--%s is for the HTTP gateway, and there is none; --http 127.0.0.1:8080 switches it on", name)
			}
		}
		return nil, nil
	}
	token, err := c.httpToken()
	if err != nil {
		return nil, err
	}
	l, err := server.ListenHTTP(server.HTTPConfig{
		Addr: addr, Token: token, Socket: control,
		Hosts: c.StringSlice("http-host"), Origins: c.StringSlice("http-origin"),
	})
	if errors.Is(err, server.ErrTokenNeeded) {
		return nil, usage("--http: %v; \"parley keygen --out FILE\" makes one, and --http-token-file FILE gives it", err)
	}
	if err != nil {
		return nil, usage("the HTTP gateway could not start: %v (--http %s)", err, addr)
	}
	return l, nil
}

// httpToken is the token that the flags or the environment name, if they do.
func (c *call) httpToken() (string, error) {
	file := c.String("http-token-file")
	inline, _ := c.env(envToken)
	if file != "" && inline != "" {
		switch c.from["http-token-file"] {
		case fromFlag:
			inline = ""
		case fromEnv:
			return "", usage("there is both a %s and a %s; give one of them", envToken, "PARLEY_HTTP_TOKEN_FILE")
		default:
			file = ""
		}
	}
	if file == "" && inline == "" {
		return "", nil
	}
	if file == "" {
		return parseToken(envToken, inline)
	}
	b, err := boundedfile.Read(file, maxTokenFile)
	if errors.Is(err, fs.ErrNotExist) {
		return "", usage("the HTTP token could not be read: %v; \"parley keygen --out %s\" makes one", err, file)
	}
	if err != nil {
		return "", usage("the HTTP token could not be read: %v; give --http-token-file a readable file that holds only the token", err)
	}
	if openToAll(file) {
		c.say("everybody on this machine can read the HTTP token in %s; \"chmod 600 %s\" ends that", file, file)
	}
	return parseToken(file, string(b))
}

// parseToken strips what editors, secrets and env files put around a token: a byte order
// mark, white space and quotes. None of these can be part of one.
func parseToken(source, text string) (string, error) {
	token := strings.Trim(strings.TrimSpace(strings.TrimPrefix(text, "\uFEFF")), `"'`)
	if err := server.CheckToken(token); err != nil {
		return "", usage("%s: %v; \"parley keygen\" makes a valid one", source, err)
	}
	return token, nil
}

// httpText says where a gateway is, and its token.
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
