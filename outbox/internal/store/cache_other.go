//go:build !linux

package store

import "os"

// cacheHeadByPage is needed only on Linux.
func cacheHeadByPage(*os.File) {}
