package socket

import (
	"context"
	"errors"
	"net"
	"path/filepath"
	"syscall"
	"time"
)

// Dialer returns a function that connects to the socket at path. If a logout has removed the socket's directory, the
// function tries the fallback path to which the agent then moves.
func Dialer(path string) func(context.Context) (net.Conn, error) {
	spare := sparePath(path)
	return func(ctx context.Context) (net.Conn, error) {
		var d net.Dialer
		conn, err := d.DialContext(ctx, "unix", path)
		if err != nil && spare != "" && missing(filepath.Dir(path)) && checkDir(filepath.Dir(spare), userID()) == nil {
			return d.DialContext(ctx, "unix", spare)
		}
		return conn, err
	}
}

// Released reports whether the socket at path and its lock are gone, so that another agent can use the path.
func Released(path string) bool { return missing(path) && missing(lockPath(path)) }

const probeTime = time.Second

func Live(path string) bool {
	err := probe(path)
	// EAGAIN or a timeout means a full backlog: the process is alive, although it may be suspended.
	return err == nil || errors.Is(err, syscall.EAGAIN) || isTimeout(err)
}

func probe(path string) error {
	c, err := net.DialTimeout("unix", path, probeTime)
	if err == nil {
		_ = c.Close()
	}
	return err
}

func isTimeout(err error) bool {
	var t net.Error
	return errors.As(err, &t) && t.Timeout()
}
