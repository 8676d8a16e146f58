// Package sockerr classifies socket errors portably. On Windows, syscall constants such as ECONNREFUSED are invented
// numbers that no socket returns.
package sockerr

import (
	"errors"
	"slices"
	"strings"
	"syscall"
)

func InUse(err error) bool { return is(err, syscall.EADDRINUSE) }

// NotLocal reports whether the address does not belong to this machine.
func NotLocal(err error) bool { return is(err, syscall.EADDRNOTAVAIL) }

// Denied reports whether the system forbids the address. On Windows that means a reserved port.
func Denied(err error) bool { return is(err, syscall.EACCES) }

func Refused(err error) bool { return is(err, syscall.ECONNREFUSED) }

func NoRoute(err error) bool { return is(err, syscall.ENETUNREACH) }

func Reset(err error) bool { return is(err, syscall.ECONNRESET) }

func NoFiles(err error) bool { return is(err, syscall.EMFILE) || is(err, syscall.ENFILE) }

// RaiseFiles is the advice for an error that NoFiles matches.
const RaiseFiles = "raise the limit with ulimit -n or LimitNOFILE"

// MentionsBrokenConn reports whether text contains the error for a connection that the peer has reset or closed. It
// is for libraries that keep only the text of an error.
func MentionsBrokenConn(text string) bool {
	return slices.ContainsFunc(slices.Concat(forms(syscall.ECONNRESET), forms(syscall.EPIPE)), func(e syscall.Errno) bool {
		return strings.Contains(text, e.Error())
	})
}

func is(err error, errno syscall.Errno) bool {
	return slices.ContainsFunc(forms(errno), func(e syscall.Errno) bool { return errors.Is(err, e) })
}
