//go:build !(linux || darwin || dragonfly || freebsd || netbsd || openbsd)

package store

import "os"

// unlock does nothing on platforms where child processes do not share bbolt's lock.
func unlock(*os.File) {}

func duplicate(file *os.File) (*os.File, error) { return os.Open(file.Name()) }
