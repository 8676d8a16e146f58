//go:build !unix

package fsutil

// giveToOwnerOf does nothing here: a new file inherits the rights of its directory.
func giveToOwnerOf(string, File) {}
