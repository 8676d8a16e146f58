package main

import (
	"bytes"
	"os"
	"slices"

	"github.com/parley-mesh/parley/bench/internal/rig"
)

// disk is what happens to the syncs of a row's servers.
type disk int

const (
	plainDisk   disk = iota
	slowDisk         // each sync is delayed by 1 ms
	countedDisk      // each sync is logged
)

// traceSyncs leaves a server's other system calls untraced.
var traceSyncs = rig.Wrapper{"strace", "--daemonize", "--follow-forks", "--seccomp-bpf", "-qq", "--signal=none", "--trace=fsync,fdatasync"}

// wrapper returns the wrapper for all servers of a system. With countedDisk, they append to syncLog.
func (d disk) wrapper(syncLog string) rig.Wrapper {
	switch d {
	case slowDisk:
		return slices.Concat(traceSyncs, rig.Wrapper{"--output=/dev/null", "--inject=fsync,fdatasync:delay_enter=1ms"})
	case countedDisk:
		return slices.Concat(traceSyncs, rig.Wrapper{"--output=" + syncLog, "--output-append-mode"})
	}
	return nil
}

// countSyncs returns the number of calls in syncLog. The second line of an interrupted entry does not match.
func countSyncs(syncLog string) int {
	return bytes.Count(rig.Must(os.ReadFile(syncLog)), []byte("sync("))
}
