//go:build integration

package packages_test

import (
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/parley-mesh/parley/test/manual/internal/clipboard"
)

// step is a command from a page, with the host in its prompt and the output that the page shows.
type step struct{ host, command, output string }

var prompt = regexp.MustCompile(`^(host\d|laptop)\$ (.*)\n`)

// pages are the pages of the manual whose commands these tests run. Their headings must be distinct.
var pages = []string{"docs/start/install.md", "docs/operations/deployment.md"}

// sectionOf returns the text under a heading of one of the pages, including its subsections.
func sectionOf(t *testing.T, heading string) string {
	t.Helper()
	for _, page := range pages {
		text, err := os.ReadFile(root + "/" + page)
		if err != nil {
			t.Fatal(err)
		}
		if _, section, found := strings.Cut(string(text), "\n## "+heading+"\n"); found {
			section, _, _ = strings.Cut(section, "\n## ")
			return section
		}
	}
	t.Fatalf("no heading %q in %v", heading, pages)
	return ""
}

// stepsOf returns the commands of a section.
func stepsOf(t *testing.T, heading string) []step {
	t.Helper()
	var steps []step
	inOutput := false
	for line := range strings.Lines(sectionOf(t, heading)) {
		m := prompt.FindStringSubmatch(line)
		switch {
		case m != nil:
			steps = append(steps, step{host: m[1], command: m[2]})
			inOutput = true
		case strings.HasPrefix(line, "```"):
			inOutput = false
		case inOutput:
			steps[len(steps)-1].output += line
		}
	}
	if len(steps) == 0 {
		t.Fatalf("no commands under the heading %q", heading)
	}
	return steps
}

var (
	varying = regexp.MustCompile(`\b\d{4}-\d\d-\d\d(T\S+)?|\b[\d.]+:7946|\b([\d.]+(µs|ms|s|m))+\b|\bgo1\.\S+`)
	spaces  = regexp.MustCompile(` +`)
)

// matches reports whether out matches the output that the page shows. Dates, addresses, durations, invitations and the
// Go version may differ, and "..." matches any text.
func (s step) matches(out string) bool {
	blur := func(text string) string {
		text = clipboard.Invitation.ReplaceAllString(text, "INVITATION")
		return spaces.ReplaceAllString(varying.ReplaceAllString(text, "N"), " ")
	}
	pattern := regexp.QuoteMeta(blur(s.output))
	pattern = regexp.MustCompile(`(?m)^\\\.\\\.\\\.\n`).ReplaceAllLiteralString(pattern, `(?s:.*)`)
	pattern = strings.ReplaceAll(pattern, `\.\.\.`, `.*`)
	return regexp.MustCompile(`^` + pattern + `$`).MatchString(blur(out))
}

// follow runs the steps and checks their output. It retries only the commands that the page marks with "# after a
// moment". It returns the invitations that the other commands printed.
func follow(t *testing.T, machines map[string]*machine, steps []step) clipboard.Clipboard {
	t.Helper()
	invitations := clipboard.Clipboard{}
	for _, s := range steps {
		m := machines[s.host]
		command, repeats := strings.CutSuffix(invitations.Paste(s.command), "# after a moment")
		if repeats {
			m.until(command, s.output, s.matches)
			continue
		}
		out := m.must(command)
		if !s.matches(out) {
			t.Errorf("%s$ %s\n%sthe page shows:\n%s", s.host, s.command, out, s.output)
		}
		invitations.Copy(s.output, out)
	}
	return invitations
}

// followCloudInit does what cloud-init would do with the page's user data.
func followCloudInit(m *machine, invitations clipboard.Clipboard) {
	m.t.Helper()
	files, commands, _ := strings.Cut(sectionOf(m.t, "Autoscale with cloud-init"), "runcmd:")
	file := regexp.MustCompile(`path: (\S+)\s+permissions: (\S+)\s+content: (\S+)`).FindStringSubmatch(files)
	m.must("echo " + invitations.Paste(file[3]) + " | sudo install -m " + file[2] + " /dev/stdin " + file[1])
	for _, command := range regexp.MustCompile(`(?m)^  - (.*)`).FindAllStringSubmatch(commands, -1) {
		m.must("sudo env -u HOME " + command[1])
	}
}

// followLaptop runs the guide's steps for a laptop, then simulates a new login and repeats the last step.
func followLaptop(m *machine, invitation string) {
	m.t.Helper()
	const heading = "Start at login on a laptop"
	unit := regexp.MustCompile("as `(.+)`:\n\n```ini\n([^`]+)").FindStringSubmatch(sectionOf(m.t, heading))
	m.must("echo '" + unit[2] + "' | install -D -m 644 /dev/stdin " + unit[1])

	// The image has no pam_systemd, which would set this variable and start the user's systemd.
	const (
		runtimeDir = "XDG_RUNTIME_DIR=/run/user/$UID "
		logIn      = "sudo systemctl set-environment " + runtimeDir + "&& sudo systemctl restart user@$UID"
	)
	steps := stepsOf(m.t, heading)
	for i, s := range steps {
		steps[i].command = runtimeDir + clipboard.Invitation.ReplaceAllLiteralString(s.command, invitation)
	}
	machines := map[string]*machine{"laptop": m}
	m.must(logIn)
	follow(m.t, machines, steps)
	m.must(logIn)
	follow(m.t, machines, steps[len(steps)-1:])
}
