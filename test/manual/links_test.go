//go:build integration

package manual

import (
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var (
	link        = regexp.MustCompile(`\]\(([^)\s]+)[)]`)
	heading     = regexp.MustCompile(`(?m)^#+ (.*)`)
	fencedCode  = regexp.MustCompile("(?s)```.*?```")
	punctuation = regexp.MustCompile(`[^\pL\pN _-]`)
)

// Every relative link must point to an existing file and, if it has an anchor, to a heading in that file.
func TestLinksResolve(t *testing.T) {
	for _, page := range markdownFiles(t) {
		for _, target := range linksOf(t, page) {
			file, anchor, _ := strings.Cut(target, "#")
			if _, err := os.Stat(filepath.Join(root, filepath.FromSlash(file))); err != nil {
				t.Errorf("%s: %v", page, err)
				continue
			}
			if anchor != "" && !slices.Contains(anchorsOf(readPage(t, file)), anchor) {
				t.Errorf("%s: %s has no heading for #%s", page, file, anchor)
			}
		}
	}
}

// forwardingPages maps each page that exists only because a released artifact links to it to that artifact.
var forwardingPages = map[string]string{
	"docs/install.md":            "the systemd unit and the package's install message of 0.3 and 0.4",
	"docs/interop.md":            "the help of parley sp up to 0.4",
	"docs/javascript.md":         "the JavaScript package of 0.3 and 0.4",
	"docs/limits.md":             "a doctor finding up to 0.4",
	"docs/monitoring.md":         "the alert rules up to 0.4",
	"docs/operating.md":          "the systemd unit of 0.2",
	"docs/protocol.md":           "the OpenAPI description of 0.3 and 0.4",
	"docs/python.md":             "the Python package of 0.3 and 0.4",
	"docs/clients/javascript.md": "the JavaScript package of 0.5",
	"docs/clients/python.md":     "the Python package of 0.5",
	"docs/operations/alerts.md":  "the alert rules of 0.5",
}

// releasedPages are the real pages to which released artifacts link. If one moves, it becomes a forwarding page.
var releasedPages = []string{
	"docs/start/install.md", "docs/operations/containers.md", "docs/operations/deployment.md",
	"docs/reference/interop.md", "docs/reference/limits.md", "docs/reference/protocol.md",
}

func TestIndexListsEveryPage(t *testing.T) {
	listed := linksOf(t, "docs/README.md")
	for _, page := range allPages(t) {
		if path.Base(page) != "README.md" && forwardingPages[page] == "" && !slices.Contains(listed, page) {
			t.Errorf("docs/README.md has no link to %s", page)
		}
	}
}

func TestReleasedLinksResolve(t *testing.T) {
	for _, page := range releasedPages {
		readPage(t, page)
	}
	for page, artifact := range forwardingPages {
		if len(linksOf(t, page)) == 0 {
			t.Errorf("%s does not forward to another page, although %s links to it", page, artifact)
		}
	}

	alertsUpTo04 := []string{
		"AuthenticationFailing", "AuthorityExpiring", "CertificateExpiring", "ClusterSplit", "DeadLetters",
		"DiskNearlyFull", "HandlerCrashing", "HandlerStuck", "HandlersFailing", "LimitNear", "MemberFailed",
		"MessagesLost", "NoTargets", "NodeCutOff", "NodeDown", "NodeIsolated", "NodesMissing", "OutboxStalled",
		"PolicyRejecting", "ReloadRefused", "RenewalOverdue", "SeedDead", "SendsFailing", "StoreDamaged", "StoreFailing",
	}
	alertsOf05 := []string{"HandlerFrozen", "OutboxDegraded", "OutboxListsDiffer", "OutboxNoLeader", "OutboxServerProblem"}
	for page, alerts := range map[string][]string{
		"docs/monitoring.md":        alertsUpTo04,
		"docs/operations/alerts.md": slices.Concat(alertsUpTo04, alertsOf05),
	} {
		anchors := anchorsOf(readPage(t, page))
		for _, alert := range alerts {
			if !slices.Contains(anchors, "parley"+strings.ToLower(alert)) {
				t.Errorf("%s has no heading for the runbook_url of Parley%s", page, alert)
			}
		}
	}
}

// Readers should reach a real page in one step, so only released artifacts may link to a forwarding page.
func TestLinksAvoidForwardingPages(t *testing.T) {
	for _, page := range markdownFiles(t) {
		for _, target := range linksOf(t, page) {
			if file, _, _ := strings.Cut(target, "#"); forwardingPages[file] != "" {
				t.Errorf("%s links to %s, which only forwards to another page", page, file)
			}
		}
	}
}

func markdownFiles(t *testing.T) []string {
	t.Helper()
	files := allPages(t)
	for _, folder := range []string{"bench", "clients", "examples", "test"} {
		for _, pattern := range []string{"*.md", "*/*.md"} {
			found, err := fs.Glob(os.DirFS(root), path.Join(folder, pattern))
			if err != nil {
				t.Fatal(err)
			}
			files = append(files, found...)
		}
	}
	return files
}

// linksOf returns the targets of a page's relative links, as paths from the repository root.
func linksOf(t *testing.T, page string) (targets []string) {
	t.Helper()
	for _, found := range link.FindAllStringSubmatch(fencedCode.ReplaceAllString(readPage(t, page), ""), -1) {
		switch target := found[1]; {
		case strings.Contains(target, "://"):
		case strings.HasPrefix(target, "#"):
			targets = append(targets, page+target)
		default:
			targets = append(targets, path.Join(path.Dir(page), target))
		}
	}
	return targets
}

// anchorsOf returns the anchors that GitHub gives to the headings of a page.
func anchorsOf(text string) (anchors []string) {
	for _, found := range heading.FindAllStringSubmatch(fencedCode.ReplaceAllString(text, ""), -1) {
		words := punctuation.ReplaceAllString(strings.ToLower(found[1]), "")
		anchors = append(anchors, strings.ReplaceAll(words, " ", "-"))
	}
	return anchors
}
