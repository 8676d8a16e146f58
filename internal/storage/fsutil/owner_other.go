//go:build !unix

package fsutil

import "os"

// giveToOwnerOf does nothing here: a new file inherits the rights of its directory.
func giveToOwnerOf(string, *os.File) {}
