package manual

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// goSources are the tests and examples from which docs/embedding.md takes its code.
var goSources = []string{"example_embedding_test.go", "examples/embed/tracing/tracing.go", "parleytest/billing_test.go"}

var goBlock = regexp.MustCompile("(?s)```go\n(.*?)```")

func TestGoCodeOfTheManualIsRun(t *testing.T) {
	words := func(text string) string { return strings.Join(strings.Fields(text), " ") }
	blocks := goBlock.FindAllStringSubmatch(readPage(t, "docs/embedding.md"), -1)
	if len(blocks) == 0 {
		t.Fatal("the page has no Go code")
	}
	for _, block := range blocks {
		if !slices.ContainsFunc(goSources, func(file string) bool { return strings.Contains(words(readPage(t, file)), words(block[1])) }) {
			t.Errorf("none of %v has this code:\n%s", goSources, block[1])
		}
	}
}
