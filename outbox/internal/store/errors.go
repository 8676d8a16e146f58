package store

import (
	"errors"
	"fmt"
	"net"
)

// Package outbox exports these errors, and documents them.
var (
	ErrDiskFull  = errors.New("the disk is full")
	ErrUncertain = errors.New("it is unknown whether the write was stored")
	ErrInUse     = errors.New("another process is using the directory")
	ErrOtherNode = errors.New("the directory belongs to a node with a different name")

	ErrClosed error = closedError{}
)

type closedError struct{}

func (closedError) Error() string        { return "closed" }
func (closedError) Is(target error) bool { return target == net.ErrClosed }

// Wrap converts an error about the file at path into the error that a Store reports, so that the owner can use its
// own types. It may be called with an error that it has returned before.
type Wrap func(path string, err error) error

type DamagedError struct{ What, Text string }

func (e *DamagedError) Error() string { return e.What + " is damaged: " + e.Text }

func brokenStructure(format string, args ...any) error {
	return &DamagedError{What: "file structure", Text: fmt.Sprintf(format, args...)}
}

func isDamage(err error) bool {
	_, ok := errors.AsType[*DamagedError](err)
	return ok
}
