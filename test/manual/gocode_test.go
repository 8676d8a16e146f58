//go:build integration

package manual

import (
	"go/ast"
	"go/doc"
	"go/parser"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The pages for Go developers quote their code from files that other tests compile and run.
// A text block after a line that ends in "prints:" is the output of the code before it.
var (
	goPages = []string{"docs/go/*.md", "docs/clients/go.md"}

	goSources = []string{
		"example_test.go", "client/example_test.go", "parleytest/billing_test.go", "examples/hello/main.go", "otelparley/example_test.go",
		"examples/web/web.go", "examples/grpc/client.go", "examples/raft/transport.go", "test/manual/goclient/guide_test.go",
		"test/manual/embed/secured_test.go",
	}

	goCodeOrOutput = regexp.MustCompile("(?s)```go\n(.*?)```|prints:\n\n```text\n(.*?)```")

	// unmarkedOutput matches a text block that follows Go code with at most one paragraph between them.
	unmarkedOutput = regexp.MustCompile("```go\n[^`]*```\n\n(.+\n)*\n?```text")
)

// goSource is a file or an Example function that a page may quote.
type goSource struct {
	code   string // with whitespace collapsed
	output string // the expected output of an Example, or for a main.go that of the Example in main_test.go
}

func TestGoCodeOfTheManualIsRun(t *testing.T) {
	sources := readGoSources(t)
	for _, pattern := range goPages {
		for _, page := range glob(t, root+"/"+pattern) {
			t.Run(filepath.Base(page), func(t *testing.T) { checkGoCode(t, goText(t, page), sources) })
		}
	}
}

// checkGoCode checks that every Go block of a page, and the output shown for it, comes from one of the sources.
func checkGoCode(t *testing.T, page string, sources []goSource) {
	var code string
	for _, block := range goCodeOrOutput.FindAllStringSubmatch(page, -1) {
		output := block[2]
		if output == "" {
			code = block[1]
		}
		if !slices.ContainsFunc(sources, func(s goSource) bool { return s.has(code, output) }) {
			t.Errorf("none of %v contains this code:\n%s\nwith this output, if any:\n%s", goSources, code, output)
		}
	}
	if found := unmarkedOutput.FindString(strings.ReplaceAll(page, "prints:\n\n```text", "prints:\n\n```output")); found != "" {
		t.Errorf("the line before an output must end in \"prints:\", or the output is not compared:\n%s", found)
	}
}

// has reports whether the source contains code and, unless output is empty, prints exactly that output.
func (s goSource) has(code, output string) bool {
	return code != "" && strings.Contains(s.code, squeezeSpace(code)) && (output == "" || output == s.output)
}

func squeezeSpace(text string) string { return strings.Join(strings.Fields(text), " ") }

func readGoSources(t *testing.T) (sources []goSource) {
	for _, pattern := range goSources {
		for _, path := range glob(t, root+"/"+pattern) {
			file := goSource{code: squeezeSpace(goText(t, path))}
			if filepath.Base(path) == "main.go" {
				file.output = examplesIn(t, strings.TrimSuffix(path, ".go")+"_test.go")[0].output
			}
			sources = append(sources, file)
			sources = append(sources, examplesIn(t, path)...)
		}
	}
	return sources
}

// examplesIn returns the Example functions of a file.
func examplesIn(t *testing.T, path string) (examples []goSource) {
	text, positions := goText(t, path), token.NewFileSet()
	file, err := parser.ParseFile(positions, path, text, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	outputs := make(map[string]string)
	for _, example := range doc.Examples(file) {
		outputs["Example"+example.Name] = example.Output
	}
	for _, declaration := range file.Decls {
		if f, ok := declaration.(*ast.FuncDecl); ok && outputs[f.Name.Name] != "" {
			code := text[positions.Position(f.Pos()).Offset:positions.Position(f.End()).Offset]
			examples = append(examples, goSource{squeezeSpace(code), outputs[f.Name.Name]})
		}
	}
	return examples
}

// goText returns the contents of a file with CRLF converted to LF.
func goText(t *testing.T, path string) string {
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return strings.ReplaceAll(string(text), "\r\n", "\n")
}

func glob(t *testing.T, pattern string) []string {
	paths, err := filepath.Glob(filepath.FromSlash(pattern))
	if err != nil || len(paths) == 0 {
		t.Fatalf("%s: %v, %v", pattern, paths, err)
	}
	return paths
}
