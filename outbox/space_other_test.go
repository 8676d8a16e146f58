//go:build !linux

package outbox

import "testing"

func smallDisk(t *testing.T, _ string) string {
	t.Skip("mounting a small file system requires Linux")
	return ""
}
