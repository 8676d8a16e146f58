package fsutil

// WriteFileOn is WriteFile on the given disk. Its tests are in another package, because package powerloss imports this one.
func WriteFileOn(disk Disk, path string, b []byte) error {
	return writeFile(disk, path, 0o600, b, func(File) {})
}
