//go:build !linux

package raftstore

import "github.com/parley-mesh/parley/internal/storage/fsutil"

// Sync makes a file's data and size durable.
func Sync(file fsutil.File) error { return file.Sync() }

// birthTime returns 0, because on other systems a copy can have the creation time of the original.
func birthTime(fsutil.File) int64 { return 0 }
