//go:build !linux

package agent

import "time"

// monotonicTime returns 0, since systemd runs only on Linux.
func monotonicTime() time.Duration { return 0 }
