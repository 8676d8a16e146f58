package spcat

import (
	"net"
	"net/netip"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/sp"
)

type address struct {
	listen bool
	url    string // "" if the address is a service name
	node   string // restricts the name to this provider; "" for all providers
	name   string
}

func (a address) isTCP() bool {
	url := strings.ToLower(a.url)
	return url == "" || strings.HasPrefix(url, "tcp") || strings.HasPrefix(url, "tls+tcp")
}

func parseAddress(word string, listen bool) (address, error) {
	a := address{listen: listen, name: word}
	if scheme, rest, ok := strings.Cut(word, "://"); ok && scheme != "parley" {
		return address{listen: listen, url: word}, nil
	} else if ok {
		a.name = rest
		if node, name, ok := strings.Cut(rest, "/"); ok {
			a.node, a.name = node, name
		}
	}
	if _, err := netip.ParseAddr(a.name); err == nil {
		return a, command.Usage("%s is an IP address without a port; use tcp://%s", strconv.Quote(word), net.JoinHostPort(a.name, "PORT"))
	}
	if err := codec.ValidName(a.name); err != nil {
		if a.node == "" && strings.ContainsAny(a.name, ":/") {
			return a, command.Usage("%s is neither a URL nor a name; for an address, use tcp://%s, or ipc:// and a path", strconv.Quote(word), strings.TrimLeft(a.name, "/"))
		}
		return a, command.Usage("%s is neither a URL nor a name: %v", strconv.Quote(word), err)
	}
	if a.node != "" {
		if err := codec.ValidName(a.node); err != nil {
			return a, command.Usage("%s: %v", strconv.Quote(word), err)
		}
		if listen {
			return a, command.Usage("%s: only the local agent's node can offer a name; listen on %s", strconv.Quote(word), a.name)
		}
	}
	return a, nil
}

// addresses parses the address flags, and returns the listening addresses first.
func (o *socketOptions) addresses() ([]address, error) {
	var all []address
	for _, flag := range []struct {
		name   string
		values []string
		listen bool
		form   func(string) (string, error)
	}{
		{"listen", o.listen, true, nil},
		{"bind", o.bind, true, nil},
		{"bind-local", o.bindLocal, true, localURL},
		{"bind-ipc", o.bindIPC, true, ipcURL},
		{"dial", o.dial, false, nil},
		{"connect", o.connect, false, nil},
		{"connect-local", o.connectLocal, false, localURL},
		{"connect-ipc", o.connectIPC, false, ipcURL},
	} {
		for _, word := range flag.values {
			if flag.form != nil {
				var err error
				word, err = flag.form(word)
				if err != nil {
					return nil, command.Usage("--%s: %v", flag.name, err)
				}
			}
			a, err := parseAddress(word, flag.listen)
			if err != nil {
				return nil, err
			}
			all = append(all, a)
		}
	}
	if len(all) == 0 {
		return nil, command.Usage("missing address; use --dial or --listen with a name or a URL such as tcp://127.0.0.1:5555")
	}
	return all, nil
}

func localURL(port string) (string, error) {
	if n, err := strconv.ParseUint(port, 10, 16); err != nil || n == 0 {
		return "", &sp.URLError{URL: port, Reason: "not a port"}
	}
	return "tcp://127.0.0.1:" + port, nil
}

func ipcURL(path string) (string, error) {
	path, err := filepath.Abs(path)
	return "ipc://" + path, err
}

func (a address) String() string {
	switch {
	case a.url != "":
		return a.url
	case a.node != "":
		return a.name + " of " + a.node
	}
	return a.name
}

// attach makes s listen on a or connect to it. For a listener it returns the bound URL.
func (a address) attach(s *sp.Socket, dir sp.Directory) (bound string, err error) {
	switch {
	case a.listen && a.url != "":
		return s.Listen(a.url)
	case a.listen:
		return s.Offer(dir, a.name)
	case a.url != "":
		return "", s.Dial(a.url)
	case a.node != "":
		return "", s.FollowNode(dir, a.node, a.name)
	}
	return "", s.Follow(dir, a.name)
}
