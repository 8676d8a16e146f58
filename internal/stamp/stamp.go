// Package stamp holds the version information that "make release" sets with the linker's -X flag. In any other build
// the variables are empty, and Go's build information provides the version.
package stamp

// Unversioned is what a node reports as its version if it was built from a source tree without a commit. It includes the
// upcoming release, so that "parley doctor" can tell such builds of different releases apart.
const Unversioned = "0.6-devel"

var (
	// Version is the release version, such as v0.3.0, or a snapshot version, such as
	// v0.3.0+snapshot.20260102030405.g0123456.
	Version string
	Commit  string
	// Time is the time of the commit, in RFC 3339.
	Time string
	// Modified is "true" if the sources differed from the commit.
	Modified string
)
