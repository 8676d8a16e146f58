package cli

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/BurntSushi/toml"
	"github.com/parley-mesh/parley/codec"
	"github.com/parley-mesh/parley/identity"
	"github.com/parley-mesh/parley/internal/nearest"
	"github.com/urfave/cli/v2"
)

// savedContext is a context as its file and --json show it.
type savedContext struct {
	Name     string   `json:"name" toml:"-"`
	File     string   `json:"file" toml:"-"`
	Agent    string   `json:"agent,omitempty" toml:"agent,omitempty"`
	Socket   string   `json:"socket,omitempty" toml:"socket,omitempty"`
	Join     []string `json:"join,omitempty" toml:"join,omitempty"`
	Identity string   `json:"identity,omitempty" toml:"identity,omitempty"`
	Cluster  string   `json:"cluster,omitempty" toml:"cluster,omitempty"`
	KeyFile  string   `json:"key_file,omitempty" toml:"key-file,omitempty"`
	Profile  string   `json:"profile,omitempty" toml:"profile,omitempty"`
	Insecure bool     `json:"insecure,omitempty" toml:"insecure,omitempty"`
}

// texts returns the fields that hold one string, by flag name.
func (s *savedContext) texts() map[string]*string {
	return map[string]*string{
		"agent": &s.Agent, "socket": &s.Socket, "identity": &s.Identity,
		"cluster": &s.Cluster, "key-file": &s.KeyFile, "profile": &s.Profile,
	}
}

// values returns the context as values of flags.
func (s savedContext) values() configFile {
	values := configFile{"join": s.Join}
	for key, field := range s.texts() {
		if *field != "" {
			values[key] = []string{*field}
		}
	}
	if s.Insecure {
		values["insecure"] = []string{"true"}
	}
	return values
}

// newContext makes a context of the values of flags. Relative paths start at dir.
func newContext(given configFile, dir string) (s savedContext, err error) {
	for _, f := range contextFlags() {
		key := f.Names()[0]
		for i, value := range given[key] {
			switch values, err := flagValues(f, value); {
			case err != nil:
				return s, err
			case key == "join":
				s.Join = append(s.Join, values...)
			case i > 0:
				return s, fmt.Errorf("%s takes one value, not a list", key)
			case key == "insecure":
				s.Insecure = values[0] == "true"
			default:
				*s.texts()[key] = values[0]
			}
		}
	}
	for _, path := range []*string{&s.Socket, &s.Identity, &s.KeyFile} {
		if *path != "" && !filepath.IsAbs(*path) {
			if *path, err = filepath.Abs(filepath.Join(dir, *path)); err != nil {
				return s, err
			}
		}
	}
	return s, s.check()
}

func (s savedContext) check() error {
	switch local := s.Agent != "" || s.Socket != ""; {
	case local == (len(s.Join) > 0), s.Agent != "" && s.Socket != "":
		return errors.New("a context needs exactly one of --join, --agent and --socket")
	case local && (s.Insecure || s.Identity+s.Cluster+s.KeyFile+s.Profile != ""):
		return errors.New("a local agent has its own identity and cluster settings; give those only with --join")
	case !slices.Contains(flagChoices["profile"], cmp.Or(s.Profile, "lan")):
		return fmt.Errorf("--profile is %s; it can be lan, wan or local", quote(s.Profile))
	}
	return nil
}

// save replaces the file at path in one step.
func (s savedContext) save(path string) error {
	b, err := toml.Marshal(s)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return identity.Replace(path, 0o600, b)
}

func (p *program) loadContext(name string) (saved savedContext, err error) {
	path, err := p.contextPath(name)
	if err != nil {
		return saved, err
	}
	known := make(map[string]cli.Flag)
	for _, f := range contextFlags() {
		known[f.Names()[0]] = f
	}
	values, err := readTOML(path, known)
	if errors.Is(err, fs.ErrNotExist) {
		return saved, p.unknownContext(name)
	}
	if err == nil {
		saved, err = newContext(values, filepath.Dir(path))
	}
	if err != nil {
		return saved, usage("context file %s: %v", path, err)
	}
	saved.Name, saved.File = name, path
	return saved, nil
}

func (p *program) unknownContext(name string) error {
	dir, _ := p.contextDir()
	all, _ := p.contextNames()
	return usage("there is no context %s in %s%s", quote(name), dir, nearest.Hint(name, all, `"parley context ls" lists them`))
}

// contextDir returns the directory of the contexts. XDG_CONFIG_HOME counts on every system.
func (p *program) contextDir() (dir string, err error) {
	if dir, _ = p.env("XDG_CONFIG_HOME"); !filepath.IsAbs(dir) {
		if dir, err = os.UserConfigDir(); err != nil {
			return "", usage("there is no directory for contexts: %v; set XDG_CONFIG_HOME", err)
		}
	}
	return filepath.Join(dir, "parley", "contexts"), nil
}

func (p *program) contextPath(name string) (string, error) {
	if codec.ValidName(name) != nil {
		return "", usage("%s cannot name a context; %s", quote(name), nameRule)
	}
	dir, err := p.contextDir()
	return filepath.Join(dir, name+".toml"), err
}

func (p *program) contextNames() (all []string, err error) {
	dir, err := p.contextDir()
	if err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, usage("the contexts could not be listed: %v", err)
	}
	for _, e := range entries {
		if name, ok := strings.CutSuffix(e.Name(), ".toml"); ok && codec.ValidName(name) == nil {
			all = append(all, name)
		}
	}
	return all, nil
}
