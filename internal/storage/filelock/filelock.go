// Package filelock provides exclusive file locks between processes. Package socket uses one to keep two agents from
// sharing a control socket, and package authority to serialize changes to a CA directory.
package filelock

import "errors"

var ErrLocked = errors.New("locked by another process")
