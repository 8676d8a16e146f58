//go:build !unix

package fsutil

// chownToDirOwner does nothing on this platform, where a new file inherits the permissions of its directory.
func chownToDirOwner(string, File) {}
