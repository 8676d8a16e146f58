package main

import (
	"slices"
	"strings"
	"testing"
	"testing/fstest"
)

func file(lines ...string) *fstest.MapFile {
	return &fstest.MapFile{Data: []byte(strings.Join(lines, "\n"))}
}

func TestFindsTestsOfEveryModuleAndTag(t *testing.T) {
	repo := fstest.MapFS{
		"go.mod": file("module example.com/main"),
		"a_test.go": file("package a",
			"func TestMain(m *testing.M) {}",
			"func TestA(t *testing.T) {}",
			"func Testify() {}",
			"func (suite) TestMethod() {}",
			"func FuzzA(f *testing.F) {}",
			"func Example_compiled() {}",
			"func Example_run() {", "// Output: 1", "}"),
		"b/b_windows_test.go": file("//go:build rare", "package b", "func TestB(t *testing.T) {}"),
		"testdata/x_test.go":  file("package x", "func TestX(t *testing.T) {}"),
		"other/go.mod":        file("module example.org/renamed"),
		"other/c/c_test.go":   file("package c", "func TestC(t *testing.T) {}"),
	}
	got, err := findTests(repo, []string{"a_test.go", "b/b_windows_test.go", "testdata/x_test.go", "other/c/c_test.go", "deleted_test.go"})
	want := []test{
		{".", "example.com/main", "Example_run"},
		{".", "example.com/main", "FuzzA"},
		{".", "example.com/main", "TestA"},
		{"b", "example.com/main/b", "TestB"},
		{"other/c", "example.org/renamed/c", "TestC"},
	}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %#v with error %v, want %#v", got, err, want)
	}
}

func TestAudit(t *testing.T) {
	// The tests share a name, and only the first one passes in every case.
	tests := []test{{"a", "m/a", "TestX"}, {"b", "m/b", "TestX"}}
	for name, c := range map[string]struct {
		otherJob, nightly, exempt string
		isNightly                 bool
		wantErr                   string
	}{
		"forgotten":               {wantErr: "b TestX did not pass in any step"},
		"passed in another job":   {otherJob: "m/b TestX"},
		"assigned":                {nightly: "# Slow.\n\nb TestX # very"},
		"assigned and passed":     {nightly: "b TestX", isNightly: true, otherJob: "m/b TestX"},
		"assigned but not passed": {nightly: "b TestX", isNightly: true, wantErr: "b TestX is assigned to the nightly run, but"},
		"exempt":                  {exempt: "b TestX", isNightly: true},
		"stale assignment":        {nightly: "b TestX\nb TestGone", wantErr: `"b TestGone", which does not exist`},
		"stale exemption":         {exempt: "b TestX\nc TestX", wantErr: `"c TestX", which does not exist`},
	} {
		t.Run(name, func(t *testing.T) {
			repo := fstest.MapFS{nightlyList: file(c.nightly), exemptList: file(c.exempt)}
			results := fstest.MapFS{"test.passed": file("m/a TestX"), "race.passed": file(c.otherJob)}
			_, err := audit(tests, repo, results, c.isNightly)
			if (err == nil) != (c.wantErr == "") || err != nil && !strings.Contains(err.Error(), c.wantErr) {
				t.Errorf("got %v, want %q", err, c.wantErr)
			}
		})
	}
}
