//go:build integration && unix

package main

import (
	"encoding/json"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/parley-mesh/parley/test/tools/harness"
)

// Package doctor tests the checks themselves. A loaded machine can add findings, so this test looks only for those
// that it causes.
func TestDoctorTraceRTTAndTop(t *testing.T) {
	const key, secret = "c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0c2VjcmV0MTI=", "hunter2"
	h := newHost(t)
	h.installProgram()
	h.env = append(h.env, "PARLEY_PRINT=", "PARLEY_PROFILE=", "PARLEY_KEY="+key, "PARLEY_AGENT=node1")
	one := h.agent("node1", "--tag", "password="+secret)
	watch := h.start("", "members", "--watch", "--json")
	watch.awaitStdout(`"node1"`)
	h.bash("ulimit -n 100 && exec parley agent --name node2 --bind 127.0.0.1:0 --ready-file two --join " + one.addr).AwaitReady(filepath.Join(h.dir, "two"))
	watch.awaitStdout(`"node2"`)
	watch.signal(syscall.SIGINT)
	watch.wantExit(0)

	prints := func(code int, pattern string, args ...string) {
		t.Helper()
		var r result
		shown := harness.Paced(func() bool {
			r = h.do(args...)
			return r.code == code && matches("(?s)"+pattern, r.out)
		})
		for end := time.Now().Add(waitLimit); time.Now().Before(end); {
			if shown() {
				return
			}
		}
		t.Fatalf("%q: want exit code %d and %s, got %+v", args, code, pattern, r)
	}
	listener := h.listen("node2", "--topic", "orders")
	prints(0, `lookup.*connect.*reply.*listener.*nothing was delivered`, "trace", "--dry-run", "-t", "orders", "node2", "dry")
	prints(0, `lookup.*connect .* direct, 127\.0\.0\.1:\d+\s+slot.*encode.*reply.*outcome.*handled`, "trace", "-t", "orders", "node2", "wet")
	listener.awaitStdout("wet")
	if strings.Contains(listener.Out(), "dry") {
		t.Error("the dry run was delivered")
	}
	prints(7, `"step":"outcome".*NOT DELIVERED`, "trace", "--json", "-t", "oders", "node2", secret)
	prints(0, `s from node2 to node1 \(median of`, "rtt", "node2", "node1")
	prints(3, `unknown_node.*did you mean`, "rtt", "--json", "nod2")

	prints(6, `no_listener +The topic oders.*mean orders\?.*WARN +file_descriptors +node2.*\$ prlimit`, "doctor", "--gather", "report.json")
	report, err := os.ReadFile(filepath.Join(h.dir, "report.json"))
	if err != nil || !json.Valid(report) || !matches(`(?s)"reports".*"node2".*"stats"`, string(report)) || matches(key+"|"+secret, string(report)) {
		t.Errorf("got %v and %s, want a JSON report that includes node2 and no secrets", err, report)
	}
	prints(0, `file_descriptors.*NAME.*node2 +alive`, "top", "--count", "1")

	h.listen("node2", "--topic", "oders")
	prints(6, `"file_descriptors","result":"WARN".*"no_listener","result":"PASS"`, "doctor", "node2", "--json", "--join", one.addr)
}
