// Package architecture checks the rules in ARCHITECTURE.md, such as which packages may import which.
package architecture

import (
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
)

const module = "github.com/parley-mesh/parley"

// importers lists, for each dependency, the directories that may import it. A dependency
// that is not listed is forbidden.
var importers = map[string][]string{
	"github.com/hashicorp/memberlist":       {"cluster"},
	"github.com/hashicorp/raft":             {"cmd/internal/replicated/raftstore", "cmd/internal/replicated/replica"},
	"github.com/hashicorp/go-hclog":         {"cmd/internal/replicated/replica"},
	"github.com/google/btree":               {"cluster", "internal/storage/memkv"},
	"go.nanomsg.org/mangos/v3":              {"sp"},
	"github.com/hashicorp/go-msgpack":       {"codec"},
	"github.com/urfave/cli/v2":              {"cmd/internal/cli/command"},
	"github.com/BurntSushi/toml":            {"cmd/internal/cli/command"},
	"github.com/KimMachineGun/automemlimit": {"cmd/internal/cli"},
	"github.com/coder/websocket":            {"cmd"},
	"go.etcd.io/bbolt":                      {"outbox"},
	"github.com/prometheus/client_golang":   {"metrics", "internal", "cmd"},
	"github.com/miekg/dns":                  {"internal"},
	"golang.org/x/net/ipv4":                 {"internal"},
	"google.golang.org/protobuf":            {"codec/protobuf"},
	"golang.org/x/text/unicode/rangetable":  {"internal/text/unicode15"},
	"golang.org/x/term":                     {"cmd"},
	"golang.org/x/sys/windows":              {"cmd"},
	"go.uber.org/goleak":                    {"internal/testutil/testwait"},
	"pgregory.net/rapid":                    {"internal/testutil/property"},
	"golang.org/x/sys/unix":                 {"cmd", "outbox", "internal/control/socket", "test/tools/harness"},
}

// flagUsers lists the only packages that may import the command framework.
var flagUsers = []string{"cmd/internal/cli", "cmd/internal/cli/command", "cmd/internal/cli/spcat"}

// layers lists the layers that each layer of the library may import. The others (the
// program, the examples, the tests) may import every layer.
var layers = map[string][]string{
	"internal":  {},
	"codec":     {"internal"},
	"wiring":    {"codec", "internal"},
	"control":   {"wiring", "codec", "internal"},
	"client":    {"control", "wiring", "codec", "internal"},
	"trust":     {"identity", "wiring", "codec", "internal"},
	"identity":  {"trust", "wiring", "codec", "internal"},
	"sp":        node,
	"cluster":   node,
	"unicast":   append([]string{"cluster", "sp"}, node...),
	"broadcast": append([]string{"cluster", "unicast"}, node...),
	"outbox":    append([]string{"cluster", "unicast"}, node...),
	"pubsub":    append([]string{"cluster", "unicast"}, node...),
	"netconn":   append([]string{"cluster", "unicast", "sp"}, node...),
	"rekey":     append([]string{"cluster"}, node...),
	"status":    append([]string{"cluster", "unicast", "broadcast", "outbox"}, node...),
}

// node lists the layers that every component of a node may import.
var node = []string{"identity", "trust", "wiring", "codec", "internal"}

// Test files have three exceptions:
//   - all may import the packages of testOnly;
//   - an external test (package x_test) uses a layer as its users do, and may import every layer;
//   - test/ may import the dependencies of testImporters, to test interoperability and to measure them.
var (
	testOnly = []string{
		"pgregory.net/rapid", "golang.org/x/net/nettest", "google.golang.org/protobuf/types/known/wrapperspb",
		module + "/test/tools/fakenode",
		module + "/internal/testutil/powerloss",
		module + "/internal/testutil/fuzzing", module + "/internal/testutil/property", module + "/internal/testutil/testwait",
	}
	testImporters = map[string][]string{
		"go.nanomsg.org/mangos/v3":            {"test"},
		"github.com/miekg/dns":                {"test"},
		"github.com/hashicorp/memberlist":     {"test"},
		"github.com/prometheus/client_golang": {"test"},
	}
)

// otherModules lists the nested modules, which may have additional dependencies.
var otherModules = []string{"bench", "otelparley", "examples/grpc", "examples/raft"}

// goFile holds the imports of one file.
type goFile struct {
	path     string // slash-separated, from the module's root
	pkg      string // the name in its package clause
	imports  []string
	testFile bool
}

func (f goFile) layer() string { return layerOf(f.path) }

// within reports whether the file is below one of dirs.
func (f goFile) within(dirs []string) bool {
	return slices.ContainsFunc(dirs, func(dir string) bool { return strings.HasPrefix(f.path, dir+"/") })
}

// internalLayers lists the internal packages that import a public one, with their layers. The first match applies.
var internalLayers = [][2]string{
	{"internal/preset/", "cmd"}, // it configures a whole node
	{"internal/monitor/status/", "status"},
	{"internal/auth/rekey/", "rekey"},
	{"internal/auth/redact/", "internal"},
	{"internal/auth/", "trust"},
	{"internal/control/", "control"},
	{"internal/wiring/", "wiring"},
	{"internal/protocol/wirefmt/", "wiring"},
	{"internal/messaging/queries/", "wiring"},
	{"internal/messaging/fanout/", "wiring"},
	{"internal/testutil/feedtest/", "wiring"},
}

// layerOf returns the layer of a path, which is normally its first element.
func layerOf(path string) string {
	for _, internal := range internalLayers {
		if strings.HasPrefix(path, internal[0]) {
			return internal[1]
		}
	}
	return strings.Split(path, "/")[0]
}

// violations returns the forbidden imports of a file.
func violations(f goFile) (bad []string) {
	external := f.testFile && strings.HasSuffix(f.pkg, "_test")
	for _, imp := range f.imports {
		if f.testFile && slices.Contains(testOnly, imp) {
			continue
		}
		if imp == module+"/cmd/internal/cli/command" && !slices.Contains(flagUsers, path.Dir(f.path)) {
			bad = append(bad, f.path+" imports "+imp+"; only "+strings.Join(flagUsers, ", ")+" may know about flags")
			continue
		}
		if own, ok := strings.CutPrefix(imp+"/", module+"/"); ok {
			allowed, layered := layers[f.layer()]
			target := layerOf(own)
			if layered && !external && target != f.layer() && !slices.Contains(allowed, target) {
				bad = append(bad, f.path+" imports "+imp+"; "+f.layer()+" may import only "+strings.Join(allowed, ", "))
			}
			continue
		}
		if first, _, _ := strings.Cut(imp, "/"); !strings.Contains(first, ".") {
			continue // the standard library
		}
		allowed, owners := false, ""
		for lib, dirs := range importers {
			if imp != lib && !strings.HasPrefix(imp, lib+"/") {
				continue
			}
			owners = strings.Join(dirs, ", ")
			allowed = f.within(dirs) || f.testFile && f.within(testImporters[lib])
		}
		switch {
		case owners == "":
			bad = append(bad, f.path+" imports "+imp+", which is not a listed dependency")
		case !allowed:
			bad = append(bad, f.path+" imports "+imp+"; only "+owners+" may")
		}
	}
	return bad
}

// files reads the import clauses of every Go file under root.
func files(t *testing.T, root string) (all []goFile) {
	t.Helper()
	err := filepath.WalkDir(root, func(p string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		name := d.Name()
		if d.IsDir() {
			if p != root && (strings.HasPrefix(name, ".") || name == "testdata" || name == "bin") {
				return filepath.SkipDir
			}
			if slices.Contains(otherModules, filepath.ToSlash(strings.TrimPrefix(p, root+string(filepath.Separator)))) {
				return filepath.SkipDir // a nested module
			}
			return nil
		}
		if !strings.HasSuffix(name, ".go") {
			return nil
		}
		parsed, err := parser.ParseFile(token.NewFileSet(), p, nil, parser.ImportsOnly)
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(root, p)
		if err != nil {
			return err
		}
		f := goFile{path: filepath.ToSlash(rel), pkg: parsed.Name.Name, testFile: strings.HasSuffix(name, "_test.go")}
		for _, spec := range parsed.Imports {
			imp, err := strconv.Unquote(spec.Path.Value)
			if err != nil {
				return err
			}
			f.imports = append(f.imports, imp)
		}
		all = append(all, f)
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return all
}

func TestImports(t *testing.T) {
	root := filepath.Join("..", "..")
	if mod, err := os.ReadFile(filepath.Join(root, "go.mod")); err != nil || !strings.HasPrefix(string(mod), "module "+module+"\n") {
		t.Fatalf("%s is not the root of the module: %v", root, err)
	}
	seen := make(map[string]bool)
	used := make(map[string]bool)
	for _, f := range files(t, root) {
		seen[f.layer()] = true
		for lib, dirs := range importers {
			if f.within(dirs) && slices.ContainsFunc(f.imports, func(imp string) bool {
				return imp == lib || strings.HasPrefix(imp, lib+"/")
			}) {
				used[lib] = true
			}
		}
		for _, v := range violations(f) {
			t.Error(v)
		}
	}
	// Report rules for layers and dependencies that no longer exist.
	for layer := range layers {
		if !seen[layer] {
			t.Errorf("there is no package %s", layer)
		}
	}
	for lib := range importers {
		if !used[lib] {
			t.Errorf("no package imports %s; remove it from importers", lib)
		}
	}
}

func TestImportRules(t *testing.T) {
	tests := []struct {
		file, pkg, imports string
		allowed            bool
	}{
		{"cluster/node.go", "cluster", "github.com/hashicorp/memberlist", true},
		{"unicast/send.go", "unicast", "github.com/hashicorp/memberlist", false},
		{"cluster/node_test.go", "cluster_test", "github.com/hashicorp/memberlist", true},
		{"unicast/x_test.go", "unicast", "github.com/hashicorp/memberlist", false},
		{"sp/conn_dial.go", "sp", "go.nanomsg.org/mangos/v3/protocol/req", true},
		{"unicast/send.go", "unicast", "go.nanomsg.org/mangos/v3", false},
		{"unicast/send_test.go", "unicast", "go.nanomsg.org/mangos/v3", false},
		{"test/interop/matrix/mangos_test.go", "matrix", "go.nanomsg.org/mangos/v3/protocol/req", true},
		{"test/tools/harness/x.go", "harness", "go.nanomsg.org/mangos/v3", false},
		{"codec/msgpack.go", "codec", "github.com/hashicorp/go-msgpack/v2/codec", true},
		{"cluster/meta.go", "cluster", "github.com/hashicorp/go-msgpack/v2/codec", false},
		{"cmd/internal/cli/command/parser.go", "command", "github.com/urfave/cli/v2", true},
		{"cmd/internal/cli/send.go", "cli", "github.com/urfave/cli/v2", false},
		{"cmd/internal/cli/spcat/sp.go", "spcat", module + "/cmd/internal/cli/command", true},
		{"cmd/internal/agent/agent.go", "agent", module + "/cmd/internal/cli/command", false},
		{"examples/pingpong/main.go", "main", "github.com/urfave/cli/v2", false},
		{"cluster/config.go", "cluster", "github.com/BurntSushi/toml", false},
		{"sp/ws.go", "sp", "github.com/coder/websocket", false},
		{"codec/x.go", "codec", "github.com/google/uuid", false},
		{"cluster/main_test.go", "cluster", "pgregory.net/rapid", true},
		{"cluster/main.go", "cluster", "pgregory.net/rapid", false},
		{"cluster/main_test.go", "cluster", "go.uber.org/goleak", false},
		{"unicast/stream_flow_test.go", "unicast", "pgregory.net/rapid", true},
		{"unicast/stream_in.go", "unicast", "pgregory.net/rapid", false},
		{"codec/x.go", "codec", module + "/cluster", false},
		{"sp/x.go", "sp", module + "/codec", true},
		{"sp/x.go", "sp", module, false},
		{"cmd/x.go", "main", module, true},
		{"sp/x.go", "sp", module + "/internal/net/underlay", true},
		{"internal/x/x.go", "x", module + "/codec", false},
		{"internal/preset/x.go", "preset", module, true},
		{"sp/x.go", "sp", module + "/internal/preset", false},
		{"sp/x.go", "sp", module + "/cluster", false},
		{"cluster/x.go", "cluster", module + "/codec", true},
		{"cluster/x.go", "cluster", module + "/unicast", false},
		{"unicast/x.go", "unicast", module + "/broadcast", false},
		{"unicast/x_test.go", "unicast", module + "/broadcast", false},
		{"unicast/x.go", "unicast", module + "/sp", true},
		{"unicast/example_test.go", "unicast_test", module + "/cluster", true},
		{"broadcast/x.go", "broadcast", module + "/outbox", false},
		{"broadcast/x.go", "broadcast", module + "/sp", false},
		{"cmd/parley/x.go", "main", module + "/broadcast", true},
		{"broadcast/x.go", "broadcast", "encoding/json", true},
		{"client/x.go", "client", module + "/internal/control/agentconn", true},
		{"client/x.go", "client", module + "/unicast", false},
		{"outbox/store.go", "outbox", "go.etcd.io/bbolt", true},
		{"unicast/x.go", "unicast", "go.etcd.io/bbolt", false},
		{"outbox/x.go", "outbox", module + "/pubsub", false},
		{"outbox/x_test.go", "outbox", "pgregory.net/rapid", true},
		{"outbox/x.go", "outbox", "pgregory.net/rapid", false},
	}
	for _, tt := range tests {
		f := goFile{path: tt.file, pkg: tt.pkg, imports: []string{tt.imports}, testFile: strings.HasSuffix(path.Base(tt.file), "_test.go")}
		if bad := violations(f); (len(bad) == 0) != tt.allowed {
			t.Errorf("%s (package %s) with %s: allowed %v, want %v: %q", tt.file, tt.pkg, tt.imports, len(bad) == 0, tt.allowed, bad)
		}
	}
}
