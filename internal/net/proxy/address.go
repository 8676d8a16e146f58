package proxy

import (
	"cmp"
	"encoding/base64"
	"errors"
	"net"
	"net/url"
	"strconv"
	"strings"
)

// Address is the address of a proxy, with optional credentials. It prints as "host:port".
type Address struct {
	hostPort string
	basic    *string // the encoded credentials, or nil; a pointer, so that no fmt verb prints them
}

// Parse parses [http://][USER:PASSWORD@]HOST:PORT. With the scheme, the port defaults to 80. An error's text lacks a
// subject, as in "is malformed", so the caller must add one. It never quotes the input.
func Parse(text string) (a Address, err error) {
	defaultPort := "80"
	if !strings.Contains(text, "://") {
		text = "http://" + text
		defaultPort = ""
	}
	u, err := url.Parse(text)
	if err != nil || u.Hostname() == "" || strings.Trim(u.Path, "/") != "" || strings.ContainsAny(text, "?#") {
		return a, errors.New("is malformed; use HOST:PORT or http://USER:PASSWORD@HOST:PORT, and percent-encode special characters, such as %2F for /")
	}
	if u.Scheme != "http" {
		return a, errors.New("has a scheme other than http://; SOCKS and HTTPS proxies are not supported")
	}
	port := cmp.Or(u.Port(), defaultPort)
	if number, err := strconv.ParseUint(port, 10, 16); err != nil || number == 0 {
		return a, errors.New("has no port from 1 to 65535; use HOST:PORT")
	}
	a.hostPort = net.JoinHostPort(u.Hostname(), port)
	if u.User != nil {
		password, _ := u.User.Password()
		a.basic = new(base64.StdEncoding.EncodeToString([]byte(u.User.Username() + ":" + password)))
	}
	return a, nil
}

func (a Address) String() string { return a.hostPort }

func (a Address) HasPassword() bool { return a.basic != nil }
