//go:build !unix

package fsutil

// chownToDirOwner does nothing here: a new file inherits the rights of its directory.
func chownToDirOwner(string, File) {}
