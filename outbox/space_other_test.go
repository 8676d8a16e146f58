//go:build !linux

package outbox

import "testing"

func smallDisk(t *testing.T, _ string) string {
	t.Skip("a file system is mounted to be filled on Linux only")
	return ""
}
