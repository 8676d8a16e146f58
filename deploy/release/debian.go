package main

import (
	"fmt"
	"strings"
	"time"
)

// maintainer needs an email address. The project has none, so it uses a domain that RFC 2606 reserves as invalid.
const maintainer = "The Parley authors <no-mailbox@parley.invalid>"

const debianCopyright = `Parley, from https://github.com/parley-mesh/parley

Copyright The Parley authors

Parley is under the Apache License, Version 2.0. Debian systems have its text
in /usr/share/common-licenses/Apache-2.0.

THIRD-PARTY-LICENSES in this directory has the copyrights and licenses of the
Go modules that the program contains.
`

const debianChangelog = `parley (%s) unstable; urgency=medium

  * CHANGELOG.md in this directory lists the changes.

 -- %s  %s
`

const lintianOverrides = `# The program is built without cgo, so that one file runs on every distribution.
parley: statically-linked-binary *usr/bin/parley*
`

func debianFiles(src source) []file {
	version := strings.Replace(src.version, "-", "~", 1) // as nfpm writes a pre-release
	changelog := fmt.Appendf(nil, debianChangelog, version, maintainer, src.time.Format(time.RFC1123Z))
	return []file{
		{documents + "/copyright", 0o644, []byte(debianCopyright)},
		{documents + "/changelog.gz", 0o644, compress(changelog)},
		{"/usr/share/lintian/overrides/parley", 0o644, []byte(lintianOverrides)},
	}
}
