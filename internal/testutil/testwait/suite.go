package testwait

import (
	"flag"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"
)

// Overlap lets n parallel tests run concurrently, even with fewer processors. It suits tests that mostly wait. Call
// it from TestMain; a -parallel flag overrides it.
func Overlap(n int) {
	if !flag.Parsed() {
		flag.Parse()
	}
	given := false
	flag.Visit(func(f *flag.Flag) { given = given || f.Name == "test.parallel" })
	if !given {
		_ = flag.Set("test.parallel", strconv.Itoa(max(n, runtime.GOMAXPROCS(0))))
	}
}

// Long reports whether PARLEY_TEST_LONG selects the long forms of tests. They may be slow, but like all other tests
// they must pass on a busy machine.
func Long() bool { return enabled("PARLEY_TEST_LONG") }

func LongOnly(t testing.TB) {
	t.Helper()
	if !Long() {
		t.Skip("long form: set PARLEY_TEST_LONG=1")
	}
}

// Heavy marks a single slow test as an integration test, in a file whose other tests are quick. The test runs with
// -tags integration, with the long forms, and whenever -run selects it.
func Heavy(t testing.TB) {
	t.Helper()
	isSelected := flag.Lookup("test.run").Value.String() != ""
	if !isSelected && !Long() && !hasIntegrationTag() {
		t.Skip("slow: use -tags integration, or select it with -run")
	}
}

// hasIntegrationTag reports whether the test was built with -tags integration. It reads the build information, because
// a build constraint here would make the go command compile nearly every test twice.
func hasIntegrationTag() bool {
	info, ok := debug.ReadBuildInfo()
	return ok && slices.ContainsFunc(info.Settings, func(s debug.BuildSetting) bool {
		return s.Key == "-tags" && slices.Contains(strings.Split(s.Value, ","), "integration")
	})
}

func Size[T any](short, long T) T {
	if Long() {
		return long
	}
	return short
}

// Timed reports whether PARLEY_TEST_TIMED is set, which declares that the machine is otherwise idle. Only then may a
// test fail because something took too much real time. The nightly run and the Makefile's long runs set it; pre-merge
// checks do not.
func Timed() bool { return enabled("PARLEY_TEST_TIMED") }

// External skips the test unless PARLEY_TEST_EXTERNAL is set. It marks a test that builds more than
// this module, such as earlier releases or container images. The skip's message begins with reason.
func External(t testing.TB, reason string) {
	t.Helper()
	if !enabled("PARLEY_TEST_EXTERNAL") {
		t.Skipf("%s: set PARLEY_TEST_EXTERNAL=1", reason)
	}
}

// Count returns the size of a scalable test: PARLEY_TEST_COUNT, or usual by default. The test's comment says what is
// counted.
func Count(usual int) int {
	return positive("PARLEY_TEST_COUNT", usual, strconv.Atoi)
}

// Duration returns how long a scalable test should run: PARLEY_TEST_DURATION, or usual by default.
func Duration(usual time.Duration) time.Duration {
	return positive("PARLEY_TEST_DURATION", usual, time.ParseDuration)
}

// positive parses an environment variable. It panics on an invalid value, because falling back to usual would silently
// shorten the run.
func positive[T int | time.Duration](variable string, usual T, parse func(string) (T, error)) T {
	text := os.Getenv(variable)
	if text == "" {
		return usual
	}
	value, err := parse(text)
	if err != nil || value <= 0 {
		panic(fmt.Sprintf("%s=%s is not a positive %T", variable, text, value))
	}
	return value
}

func enabled(variable string) bool {
	v := os.Getenv(variable)
	return v != "" && v != "0"
}
