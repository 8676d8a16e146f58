//go:build !linux

package shell

func ReapOrphans() {}
