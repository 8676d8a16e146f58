package agent

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/parley-mesh/parley/cluster"
)

// OpenError reports that a node without an identity would be open to other machines.
type OpenError struct {
	Name  string
	Flag  string // the flag and value that expose the node; empty for a temporary node
	Keyed bool   // the node has a gossip key
	Short bool   // the node is temporary
}

func (e *OpenError) Error() string {
	s := "it would connect to other machines"
	if e.Flag != "" {
		s = "other machines could reach it (" + e.Flag + ")"
	}
	s += " without authentication or encryption"
	if e.Keyed {
		s += ", because a gossip key protects only the member list"
	}
	return s
}

func (e *OpenError) advice() string {
	const otherwise = ". If you trust the whole network, you can pass --insecure instead"
	if e.Short {
		return `use an --identity, or a --context created with "parley context add NAME --join INVITATION"` + otherwise
	}
	return fmt.Sprintf(`create a secured cluster with "parley init %s %s", or join one with an invitation from "parley ca invite %[1]s" or with an --identity`, e.Name, e.Flag) + otherwise
}

// checkLoopbackOnly returns an *OpenError if other machines could reach the node. For a malformed or unresolvable
// address it returns a *cluster.ConfigError instead, because an identity would not fix that.
func checkLoopbackOnly(cfg cluster.Config) error {
	var open error
	for _, a := range []struct {
		field, addr string
		check       func(string) error
	}{{"Bind", cfg.Bind, cluster.CheckBind}, {"Advertise", cfg.Advertise, cluster.CheckAdvertise}} {
		if a.addr == "" {
			continue
		}
		if err := a.check(a.addr); err != nil {
			return &cluster.ConfigError{Field: a.field, Err: err}
		}
		local, err := onlyLoopback(a.addr)
		if err != nil {
			return &cluster.ConfigError{Field: a.field, Err: err}
		}
		if !local && open == nil {
			e := &OpenError{Name: cfg.Name, Keyed: len(cfg.Key) > 0, Short: cfg.Observer}
			if !e.Short {
				e.Flag = "--" + strings.ToLower(a.field) + " " + a.addr
			}
			open = e
		}
	}
	return open
}

const lookupTimeout = 5 * time.Second

// Tests replace resolver.
var resolver = net.DefaultResolver

func onlyLoopback(addr string) (bool, error) {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = strings.Trim(addr, "[]")
	}
	if host == "" {
		return false, nil // all interfaces
	}
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	ips, err := resolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return false, fmt.Errorf("%w; use an IP address or a host name of this machine", err)
	}
	return !slices.ContainsFunc(ips, func(ip netip.Addr) bool { return !ip.Unmap().IsLoopback() }), nil
}
