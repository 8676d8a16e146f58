package doctor

import (
	"bufio"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"
)

// patience is the time after which a wait for the browser fails the test.
const patience = 3 * time.Minute

// browser is one tab of a headless Chromium, driven by the DevTools protocol over pipes.
// An exception, a dialog or a violation of the content policy fails the test.
type browser struct {
	*testing.T
	commands, replies *os.File
	reader            *bufio.Reader
	id                int
	session           string
}

type object = map[string]any

func newBrowser(t *testing.T) *browser {
	path, err := exec.LookPath("chromium")
	if err != nil {
		t.Skip("chromium is not installed")
	}
	b := &browser{T: t}
	in, commands, err := os.Pipe()
	b.check(err)
	defer in.Close()
	replies, out, err := os.Pipe()
	b.check(err)
	defer out.Close()
	b.commands, b.replies, b.reader = commands, replies, bufio.NewReader(replies)
	home, err := os.MkdirTemp("", "chromium") // not t.TempDir: helper processes may still write while it is removed
	b.check(err)
	cmd := exec.Command(path, "--headless", "--no-sandbox", "--no-zygote", "--disable-gpu", "--disable-dev-shm-usage", "--hide-scrollbars",
		"--disable-background-networking", "--disable-component-update", "--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
		"--remote-debugging-pipe", "--user-data-dir="+home, "about:blank")
	cmd.Env, cmd.ExtraFiles, cmd.SysProcAttr = append(os.Environ(), "HOME="+home, "TMPDIR="+home), []*os.File{in, out}, &syscall.SysProcAttr{Setpgid: true}
	b.check(cmd.Start())
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL)
		_, _, _, _ = cmd.Wait(), commands.Close(), replies.Close(), os.RemoveAll(home)
	})
	target := b.call("Target.createTarget", object{"url": "about:blank"}).TargetID
	b.session = b.call("Target.attachToTarget", object{"targetId": target, "flatten": true}).SessionID
	for _, domain := range []string{"Page", "Runtime", "Log"} {
		b.call(domain+".enable", object{})
	}
	b.call("Emulation.setFocusEmulationEnabled", object{"enabled": true})
	return b
}

func (b *browser) check(err error) {
	b.Helper()
	if err != nil {
		b.Fatal(err)
	}
}

// reply has the fields of all results that the tests read.
type reply struct {
	TargetID, SessionID string
	Data                []byte
	Result              struct{ Value any }
}

func (b *browser) call(method string, params object) reply {
	b.Helper()
	b.id++
	command := object{"id": b.id, "method": method, "params": params}
	if b.session != "" {
		command["sessionId"] = b.session
	}
	encoded, err := json.Marshal(command)
	b.check(err)
	_, err = b.commands.Write(append(encoded, 0))
	b.check(err)
	b.check(b.replies.SetReadDeadline(time.Now().Add(patience)))
	for {
		line, err := b.reader.ReadString(0)
		b.check(err)
		var m struct {
			ID     int
			Method string
			Error  any
			Result reply
		}
		b.check(json.Unmarshal([]byte(line[:len(line)-1]), &m))
		switch {
		case m.Error != nil && method != "Runtime.evaluate", // which fails during a navigation
			m.Method == "Runtime.exceptionThrown", m.Method == "Page.javascriptDialogOpening", strings.Contains(line, `"source":"security"`):
			b.Fatalf("during %s: %s", method, line)
		case m.ID == b.id:
			return m.Result
		}
	}
}

func (b *browser) eval(script string) any {
	b.Helper()
	return b.call("Runtime.evaluate", object{"expression": script}).Result.Value
}

// shows waits until the visible text of an element contains want.
func (b *browser) shows(selector, want string) {
	b.Helper()
	for end := time.Now().Add(patience); ; time.Sleep(100 * time.Millisecond) {
		got, _ := b.eval("document.querySelector('" + selector + "')?.innerText").(string)
		if strings.Contains(got, want) {
			return
		}
		if time.Now().After(end) {
			b.Fatalf("%s shows %q, want %q", selector, got, want)
		}
	}
}

func (b *browser) press(key string, code int, text string) {
	b.call("Input.dispatchKeyEvent", object{"type": "keyDown", "key": key, "windowsVirtualKeyCode": code, "text": text})
	b.call("Input.dispatchKeyEvent", object{"type": "keyUp", "key": key, "windowsVirtualKeyCode": code})
}

// look checks the page on a dark phone and a light desktop. PARLEY_TEST_PICTURES names a directory for screenshots.
func (b *browser) look(state string) {
	b.Helper()
	for _, screen := range []struct {
		width, height      int
		scheme, background string
	}{{375, 1700, "dark", "rgb(16, 22, 28)"}, {1280, 1150, "light", "rgb(255, 255, 255)"}} {
		b.call("Emulation.setDeviceMetricsOverride", object{"width": screen.width, "height": screen.height, "deviceScaleFactor": 1, "mobile": false})
		b.call("Emulation.setEmulatedMedia", object{"features": []object{{"name": "prefers-color-scheme", "value": screen.scheme}}})
		if over := b.eval("dispatchEvent(new Event('resize')), document.documentElement.scrollWidth - innerWidth"); over != 0.0 {
			b.Errorf("%s is %v pixels wider than %d", state, over, screen.width)
		}
		if got := b.eval("getComputedStyle(document.body).backgroundColor"); got != screen.background {
			b.Errorf("the %s background is %v", screen.scheme, got)
		}
		if dir := os.Getenv("PARLEY_TEST_PICTURES"); dir != "" {
			b.check(os.WriteFile(filepath.Join(dir, state+"-"+screen.scheme+".png"), b.call("Page.captureScreenshot", object{}).Data, 0o644))
		}
	}
}
