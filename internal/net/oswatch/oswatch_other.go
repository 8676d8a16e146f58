//go:build !linux

package oswatch

// Network returns a Watch that is not live.
func Network() *Watch { return new(Watch) }

// Directory returns a Watch that is not live.
func Directory(string) *Watch { return new(Watch) }
