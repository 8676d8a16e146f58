package cli

import (
	"net"
	"net/netip"
	"path/filepath"
	"strconv"
	"strings"

	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/sp"
)

// spAddress is where a socket listens, or what it connects to: a URL, or a name in the
// cluster.
type spAddress struct {
	listen bool
	url    string // "" for a name
	node   string // of a name: that one's only; "" for all
	name   string
}

// parseSPAddress takes a URL, a NAME, parley://NAME or parley://NODE/NAME.
func parseSPAddress(word string, listen bool) (spAddress, error) {
	a := spAddress{listen: listen, name: word}
	if scheme, rest, ok := strings.Cut(word, "://"); ok && scheme != "parley" {
		return spAddress{listen: listen, url: word}, nil
	} else if ok {
		a.name = rest
		if node, name, ok := strings.Cut(rest, "/"); ok {
			a.node, a.name = node, name
		}
	}
	if _, err := netip.ParseAddr(a.name); err == nil {
		return a, usage("%s is an IP address without a port; write tcp://%s", quote(word), net.JoinHostPort(a.name, "PORT"))
	}
	if err := codec.ValidName(a.name); err != nil {
		if a.node == "" && strings.ContainsAny(a.name, ":/") {
			return a, usage("%s is neither a URL nor a name; an address is written tcp://%s, or ipc:// and a path", quote(word), strings.TrimLeft(a.name, "/"))
		}
		return a, usage("%s is neither a URL nor a name: %v", quote(word), err)
	}
	if a.node != "" {
		if err := codec.ValidName(a.node); err != nil {
			return a, usage("%s: %v", quote(word), err)
		}
		if listen {
			return a, usage("%s: a name is offered by the local agent's node; listen on %s", quote(word), a.name)
		}
	}
	return a, nil
}

// spAddresses are those of the flags.
func (c *call) spAddresses() ([]spAddress, error) {
	var all []spAddress
	for _, flag := range []struct {
		name   string
		listen bool
		form   func(string) (string, error)
	}{
		{"listen", true, nil}, {"bind", true, nil}, {"bind-local", true, localURL}, {"bind-ipc", true, ipcURL},
		{"dial", false, nil}, {"connect", false, nil}, {"connect-local", false, localURL}, {"connect-ipc", false, ipcURL},
	} {
		for _, word := range c.StringSlice(flag.name) {
			if flag.form != nil {
				var err error
				if word, err = flag.form(word); err != nil {
					return nil, usage("--%s: %v", flag.name, err)
				}
			}
			a, err := parseSPAddress(word, flag.listen)
			if err != nil {
				return nil, err
			}
			all = append(all, a)
		}
	}
	if len(all) == 0 {
		return nil, usage("there is no address; give --dial or --listen, with a URL such as tcp://127.0.0.1:5555 or a name")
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

func (a spAddress) String() string {
	switch {
	case a.url != "":
		return a.url
	case a.node != "":
		return a.name + " of " + a.node
	}
	return a.name
}

// attach has the socket listen on a or connect to it. It returns the address as bound.
func (a spAddress) attach(s *sp.Socket, dir sp.Directory) (bound string, err error) {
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
