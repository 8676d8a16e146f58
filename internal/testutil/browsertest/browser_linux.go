package browsertest

import (
	"bufio"
	"encoding/json"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"
)

const browserTimeout = 3 * time.Minute

// Browser is one tab of a headless Chromium, driven by the DevTools protocol over pipes.
// An exception, a dialog or a violation of the content policy fails the test.
type Browser struct {
	*testing.T
	commands, replies *os.File
	reader            *bufio.Reader
	id                int
	session           string
}

type Object = map[string]any

// New starts a browser that is killed when the test finishes. It skips the test if Chromium is not installed.
func New(t *testing.T) *Browser {
	path, err := exec.LookPath("chromium")
	if err != nil {
		t.Skip("chromium is not installed")
	}
	b := &Browser{T: t}
	in, commands, err := os.Pipe()
	b.Check(err)
	defer in.Close()
	replies, out, err := os.Pipe()
	b.Check(err)
	defer out.Close()
	b.commands, b.replies, b.reader = commands, replies, bufio.NewReader(replies)
	home, err := os.MkdirTemp("", "chromium") // not t.TempDir: helper processes may still write while it is removed
	b.Check(err)
	cmd := exec.Command(path, "--headless", "--no-sandbox", "--no-zygote", "--disable-gpu", "--disable-dev-shm-usage", "--hide-scrollbars",
		"--disable-background-networking", "--disable-component-update", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
		"--remote-debugging-pipe", "--user-data-dir="+home, "about:blank")
	cmd.Env, cmd.ExtraFiles, cmd.SysProcAttr = append(os.Environ(), "HOME="+home, "TMPDIR="+home), []*os.File{in, out}, &syscall.SysProcAttr{Setpgid: true}
	b.Check(cmd.Start())
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_, _, _, _ = cmd.Wait(), commands.Close(), replies.Close(), os.RemoveAll(home)
	})
	target := b.Call("Target.createTarget", Object{"url": "about:blank"}).TargetID
	b.session = b.Call("Target.attachToTarget", Object{"targetId": target, "flatten": true}).SessionID
	for _, domain := range []string{"Page", "Runtime", "Log"} {
		b.Call(domain+".enable", Object{})
	}
	b.Call("Emulation.setFocusEmulationEnabled", Object{"enabled": true})
	return b
}

func (b *Browser) Check(err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

type Reply struct {
	TargetID, SessionID string
	Data                []byte
	Result              struct{ Value any }
}

func (b *Browser) Call(method string, params Object) Reply {
	b.Helper()
	b.id++
	command := Object{"id": b.id, "method": method, "params": params}
	if b.session != "" {
		command["sessionId"] = b.session
	}
	encoded, err := json.Marshal(command)
	b.Check(err)
	_, err = b.commands.Write(append(encoded, 0))
	b.Check(err)
	b.Check(b.replies.SetReadDeadline(time.Now().Add(browserTimeout)))
	for {
		line, err := b.reader.ReadString(0)
		b.Check(err)
		var m struct {
			ID     int
			Method string
			Error  any
			Result Reply
		}
		b.Check(json.Unmarshal([]byte(line[:len(line)-1]), &m))
		switch {
		case m.Error != nil && method != "Runtime.evaluate", // evaluation fails during a navigation
			m.Method == "Runtime.exceptionThrown", m.Method == "Page.javascriptDialogOpening", strings.Contains(line, `"source":"security"`):
			b.Fatalf("during %s: %s", method, line)
		case m.ID == b.id:
			return m.Result
		}
	}
}

func (b *Browser) Eval(script string) any {
	b.Helper()
	return b.Call("Runtime.evaluate", Object{"expression": script}).Result.Value
}

// Shows waits until the visible text of an element contains want.
func (b *Browser) Shows(selector, want string) {
	b.Helper()
	for end := time.Now().Add(browserTimeout); ; time.Sleep(100 * time.Millisecond) {
		got, _ := b.Eval("document.querySelector('" + selector + "')?.innerText").(string)
		if strings.Contains(got, want) {
			return
		}
		if time.Now().After(end) {
			b.Fatalf("%s shows %q, want %q", selector, got, want)
		}
	}
}
