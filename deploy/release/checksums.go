package main

import (
	"bytes"
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
)

const checksums = "SHA256SUMS"

// releaseFile matches the names of the archives and packages of any version.
var releaseFile = regexp.MustCompile(`^parley_\d.*_(linux|darwin|windows)_\w+\.(tar\.gz|zip|deb|rpm)$`)

// prepareOutput creates dir and removes any previous release from it. It keeps other files.
func prepareOutput(dir string) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if e.Name() != checksums && !releaseFile.MatchString(e.Name()) {
			continue
		}
		if err := os.Remove(filepath.Join(dir, e.Name())); err != nil {
			return err
		}
	}
	return nil
}

func writeChecksums(dir string) error {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	var list bytes.Buffer
	for _, e := range entries {
		if !releaseFile.MatchString(e.Name()) {
			continue
		}
		path := filepath.Join(dir, e.Name())
		data, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		fmt.Fprintf(&list, "%x  %s\n", sha256.Sum256(data), e.Name())
		fmt.Println(path)
	}
	path := filepath.Join(dir, checksums)
	fmt.Println(path)
	return os.WriteFile(path, list.Bytes(), 0o644)
}
