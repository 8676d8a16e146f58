//go:build !linux

package raftstore

import "os"

// Sync makes a file's data and size durable.
func Sync(file *os.File) error { return file.Sync() }

// birthTime returns 0, because on other systems a copy can have the creation time of the original.
func birthTime(*os.File) int64 { return 0 }
