package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"strings"
)

// nfpm writes the deb and the rpm. "go run" fetches it, so go.mod does not depend on it.
const nfpm = "github.com/goreleaser/nfpm/v2/cmd/nfpm@v2.48.0"

// packageSpec is the nfpm configuration, without the list of files.
const packageSpec = "deploy/release/nfpm.yaml"

// entry is one file or directory in nfpm's list "contents".
type entry struct {
	Source      string `json:"src,omitempty"`
	Destination string `json:"dst"`
	Type        string `json:"type,omitempty"`
	Info        struct {
		Mode uint32 `json:"mode"`
	} `json:"file_info"`
}

var installedAt = map[string]string{
	"parley":                        "/usr/bin/parley",
	"deploy/systemd/agent.toml":     configFile,
	"deploy/systemd/parley.service": "/usr/lib/systemd/system/parley.service",
	"completions/parley.bash":       "/usr/share/bash-completion/completions/parley",
	"completions/parley.fish":       "/usr/share/fish/vendor_completions.d/parley.fish",
}

const (
	configFile = "/etc/parley/agent.toml"
	documents  = "/usr/share/doc/parley"
)

func installed(f file, format string) file {
	switch {
	case path.IsAbs(f.name): // already specific to this format
	case installedAt[f.name] != "":
		f.name = installedAt[f.name]
	case f.name == "completions/_parley" && format == "deb":
		f.name = "/usr/share/zsh/vendor-completions/_parley"
	case f.name == "completions/_parley":
		f.name = "/usr/share/zsh/site-functions/_parley"
	case strings.HasPrefix(f.name, "man/"):
		f.name = path.Join("/usr/share/man/man1", path.Base(f.name)+".gz")
		f.data = compress(f.data)
	default:
		f.name = path.Join(documents, f.name)
	}
	return f
}

func writePackages(target, stage string, src source, p platform, files []file) error {
	spec, err := os.ReadFile(packageSpec)
	if err != nil {
		return err
	}
	arch := p.arch
	if arch == "arm" {
		arch += armVersion // nfpm makes it armhf and armv6hl
	}
	filesOf := map[string][]file{"deb": append(debianFiles(src), files...), "rpm": files}
	env := []string{"VERSION=" + src.version, "ARCH=" + arch, "MAINTAINER=" + maintainer, fmt.Sprint("SOURCE_DATE_EPOCH=", src.time.Unix())}
	for _, format := range []string{"deb", "rpm"} {
		entries, err := layOut(filepath.Join(stage, format), format, filesOf[format])
		if err != nil {
			return err
		}
		list, err := json.Marshal(entries) // JSON is YAML, too
		if err != nil {
			return err
		}
		config := filepath.Join(stage, format+".yaml")
		if err := os.WriteFile(config, fmt.Appendf(nil, "%s\ncontents: %s\n", spec, list), 0o644); err != nil {
			return err
		}
		if _, err := output(env, "go", "run", nfpm, "package", "--config", config, "--packager", format, "--target", target+"."+format); err != nil {
			return err
		}
	}
	return nil
}

func layOut(root, format string, files []file) ([]entry, error) {
	var entries []entry
	listed := make(map[string]bool)
	for _, f := range files {
		f = installed(f, format)
		e := entry{Source: filepath.Join(root, f.name), Destination: f.name}
		e.Info.Mode = uint32(f.mode)
		if f.name == configFile {
			e.Type = "config|noreplace"
		}
		if err := os.MkdirAll(filepath.Dir(e.Source), 0o755); err != nil {
			return nil, err
		}
		if err := os.WriteFile(e.Source, f.data, f.mode); err != nil {
			return nil, err
		}
		entries = append(entries, e)

		// rpm removes only the directories that a package lists.
		for dir := path.Dir(f.name); strings.Contains(dir, "/parley") && !listed[dir]; dir = path.Dir(dir) {
			listed[dir] = true
			e := entry{Destination: dir, Type: "dir"}
			e.Info.Mode = 0o755
			entries = append(entries, e)
		}
	}
	return entries, nil
}
