// Package otheruser lets a test open sockets that belong to another user.
package otheruser

import (
	"os"
	"runtime"
	"syscall"
	"testing"
)

// UID is the other user, who is usually called nobody.
const UID = 65534

// Do runs f so that the sockets that it opens on the calling goroutine belong to UID. It skips the test without root.
func Do(t testing.TB, f func()) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("only root can act as another user")
	}
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	_ = syscall.Setfsuid(UID) // affects only this thread, and reports no error
	defer func() { _ = syscall.Setfsuid(0) }()
	f()
}
