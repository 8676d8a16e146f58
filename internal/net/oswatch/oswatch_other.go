//go:build !linux

package oswatch

func Network() *Watch { return new(Watch) }

func Directory(string) *Watch { return new(Watch) }
