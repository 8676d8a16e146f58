package cli

import (
	"strings"
	"testing"

	"github.com/parley-mesh/parley/cmd/internal/cli/command"
)

func TestProxyComesOnlyFromItsOwnSettings(t *testing.T) {
	for variable, want := range map[string]string{"PARLEY_PROXY": "proxy:3128", "HTTPS_PROXY": ""} {
		for _, verb := range []string{"agent", "members"} {
			var got string
			read := func(c *command.Invocation) { got = c.Settings()["proxy"].Values[0] }
			if err := setting(t, map[string]string{variable: "proxy:3128"}, read, verb); err != nil || got != want {
				t.Errorf("%s with %s: %q, %v; want %q", verb, variable, got, err, want)
			}
		}
	}
}

func TestProxyPasswordIsNotPrinted(t *testing.T) {
	err := setting(t, nil, func(*command.Invocation) {}, "agent", "--proxy", "socks5://ann:s3cret@proxy:1080")
	if err == nil || strings.Contains(err.Error(), "s3cret") {
		t.Errorf("got error %v for a SOCKS proxy, want one without the password", err)
	}
	var o agentOptions
	o.Proxy = "ann:s3cret@proxy:3128"
	if flags := o.flagsToRepeat(); strings.Contains(flags, "proxy") {
		t.Errorf("got flags%s, want no --proxy, which would override the variable", flags)
	}
}

func TestMisplacedProxyIsQuotedWithoutItsPassword(t *testing.T) {
	for _, proxy := range []string{"http://ann:s3cret@proxy", "ann:s3cret@proxy:3128", "http://ann:a@b/s3cret@[::1]:3128"} {
		for _, before := range []string{"agent --proxy=", "members --json --timeout"} {
			stdout, stderr, _ := runMain(t, append(strings.Fields(before), proxy)...)
			if out := stdout + stderr; strings.Contains(out, "s3cret") || !strings.Contains(out, "ann:PASSWORD@") {
				t.Errorf("%s %s: got %s, want the password redacted", before, proxy, out)
			}
		}
	}
	const harmless = "send:@workers, node2:logo@2x.png, direct@10.0.0.1:7946, http://localhost:8080/v1/send/@workers"
	if got := command.Redact(harmless); got != harmless {
		t.Errorf("Redact changed a text without a password to %q", got)
	}
}
