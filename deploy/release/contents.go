package main

import (
	"bytes"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"time"
)

const program = "./cmd/parley"

// file is one file of an archive. Its name is slash-separated.
type file struct {
	name string
	mode fs.FileMode
	data []byte
}

// armVersion is GOARM for linux/arm. Version 6 supports the first Raspberry Pi and the Zero.
const armVersion = "6"

// env returns the variables that make Go build a static program for any processor of p.
func (p platform) env() []string {
	return []string{"GOOS=" + p.os, "GOARCH=" + p.arch, "CGO_ENABLED=0", "GOAMD64=v1", "GOARM64=v8.0", "GOARM=" + armVersion}
}

func compile(src source, p platform, work string) (string, error) {
	const stamp = "github.com/parley-mesh/parley/internal/stamp"
	target := filepath.Join(work, p.os+"-"+p.arch, "parley")
	if p.os == "windows" {
		target += ".exe"
	}
	flags := fmt.Sprintf("-s -w -X %[1]s.Version=v%s -X %[1]s.Commit=%[3]s -X %[1]s.Time=%[4]s -X %[1]s.Modified=%[5]t",
		stamp, src.version, src.commit, src.time.Format(time.RFC3339), src.modified)
	_, err := output(p.env(), "go", "build", "-trimpath", "-buildvcs=false", "-ldflags="+flags, "-o", target, program)
	return target, err
}

func contents(src source, p platform, work string) ([]file, error) {
	binary, err := compile(src, p, work)
	if err != nil {
		return nil, err
	}
	code, err := os.ReadFile(binary)
	if err != nil {
		return nil, err
	}
	licenses, err := thirdPartyLicenses(p)
	if err != nil {
		return nil, err
	}
	files := []file{{filepath.Base(binary), 0o755, code}, {"THIRD-PARTY-LICENSES", 0o644, licenses}}

	list := []string{"ls-files", "-z", "LICENSE", "README.md", "CHANGELOG.md", "SECURITY.md", "docs", "deploy/grafana", "deploy/prometheus"}
	if p.os == "linux" {
		list = append(list, "deploy/systemd")
	}
	names, err := output(nil, "git", list...)
	if err != nil {
		return nil, err
	}
	for name := range strings.SplitSeq(strings.TrimSuffix(string(names), "\x00"), "\x00") {
		data, err := os.ReadFile(name)
		if err != nil {
			return nil, err
		}
		files = append(files, file{name, 0o644, data})
	}
	return files, nil
}

var licenseName = regexp.MustCompile(`(?i)^(licen[cs]e|copying|notice)(\.txt|\.md)?$`)

func thirdPartyLicenses(p platform) ([]byte, error) {
	const format = "{{with .Module}}{{if not .Main}}{{.Path}} {{.Version}}\t{{.Dir}}\n{{end}}{{end}}"
	list, err := output(p.env(), "go", "list", "-deps", "-f", format, program)
	if err != nil {
		return nil, err
	}
	var text bytes.Buffer
	text.WriteString("The program parley contains Go's standard library (https://go.dev/LICENSE) and the Go modules below.\n")
	text.WriteString("\"go mod download MODULE@VERSION\" fetches the source of each.\n")
	for _, line := range slices.Compact(slices.Sorted(strings.Lines(string(list)))) {
		module, dir, _ := strings.Cut(strings.TrimSpace(line), "\t")
		entries, err := os.ReadDir(dir)
		if err != nil {
			return nil, fmt.Errorf("the license of %s: %w", module, err)
		}
		entries = slices.DeleteFunc(entries, func(e fs.DirEntry) bool { return !licenseName.MatchString(e.Name()) })
		if len(entries) == 0 {
			return nil, fmt.Errorf("%s has no license file in %s; if it has another name, add that to licenseName", module, dir)
		}
		for _, e := range entries {
			license, err := os.ReadFile(filepath.Join(dir, e.Name()))
			if err != nil {
				return nil, err
			}
			fmt.Fprintf(&text, "\n======== %s: %s\n\n%s", module, e.Name(), license)
		}
	}
	return text.Bytes(), nil
}

// commandHeading matches the heading of a command in the manual page of the whole program.
var commandHeading = regexp.MustCompile(`(?m)^\.SH PARLEY (.+)$`)

func generateManual(src source, work string) ([]file, error) {
	parley, err := compile(src, platform{runtime.GOOS, runtime.GOARCH}, work)
	if err != nil {
		return nil, err
	}
	page, err := output(nil, parley, "man")
	if err != nil {
		return nil, err
	}
	files := []file{{"man/parley.1", 0o644, page}}
	for _, heading := range commandHeading.FindAllStringSubmatch(string(page), -1) {
		words := strings.Fields(strings.ToLower(heading[1]))
		page, err := output(nil, parley, append([]string{"man"}, words...)...)
		if err != nil {
			return nil, err
		}
		files = append(files, file{"man/parley-" + strings.Join(words, "-") + ".1", 0o644, page})
	}

	for _, c := range []struct{ shell, name, end string }{
		{"bash", "parley.bash", ""},
		{"zsh", "_parley", "_parley \"$@\"\n"}, // zsh loads this file on the first Tab, and must complete that one too
		{"fish", "parley.fish", ""},
		{"powershell", "parley.ps1", ""},
	} {
		script, err := output(nil, parley, "completion", c.shell)
		if err != nil {
			return nil, err
		}
		files = append(files, file{path.Join("completions", c.name), 0o644, append(script, c.end...)})
	}
	return files, nil
}
