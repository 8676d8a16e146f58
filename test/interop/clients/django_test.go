//go:build integration && unix

package clients

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"testing"

	"github.com/parley-mesh/parley/internal/testutil/testwait"
)

// projectBlock matches a file of the Django project that the reader saves ("as") or appends to ("to").
var projectBlock = regexp.MustCompile("(?s) (as|to) `(mysite/[a-z_./]+)`:\n\n```python\n(.*?)```")

// newDjangoSite creates the Django project of docs/clients/web.md.
func newDjangoSite(t *testing.T) *site {
	t.Helper()
	s := newSite(t)
	s.run("python3 -m django startproject").End(0)
	s.run("python3 manage.py migrate").End(0)
	for _, block := range projectBlock.FindAllStringSubmatch(s.page, -1) {
		path, source := filepath.Join(s.Dir, block[2]), block[3]
		if block[1] == "to" {
			before, err := os.ReadFile(path)
			must(t, err)
			source = string(before) + source
		}
		must(t, os.MkdirAll(filepath.Dir(path), 0o700))
		must(t, os.WriteFile(path, []byte(source), 0o600))
	}
	return s
}

func TestDjangoViewsNeedNoAgent(t *testing.T) {
	t.Parallel()
	tests := newDjangoSite(t).run("python3 manage.py test")
	tests.End(0)
	tests.Await("Ran 1 test")
}

func TestDjangoStoresOneJobForADoubleClick(t *testing.T) {
	t.Parallel()
	v := visitor{site: newDjangoSite(t)}
	v.agent("shop")
	v.agent("mill")
	v.serve("gunicorn --workers")
	_, first := v.request(http.MethodPost, "/users/ada")
	_, second := v.request(http.MethodPost, "/users/ada")
	id := v.idIn(first)
	if second != first {
		t.Errorf("the clicks returned %s and %s, want the same job", first, second)
	}
	v.checkStatus(id, http.StatusAccepted)
	v.checkStatus("no/id", http.StatusNotFound)

	worker := v.run("python3 manage.py work")
	v.awaitBody("/jobs/"+id, `{"text": "Welcome, ada"}`)
	stop(worker)
}

// The web server starts before its agent, and the agent restarts before the flag changes.
func TestDjangoCachesFollowAFlag(t *testing.T) {
	t.Parallel()
	v := visitor{site: newDjangoSite(t)}
	server := v.serve("gunicorn --config")
	v.checkStatus("@mail/1", http.StatusServiceUnavailable)
	shop := v.agent("shop")
	v.awaitBody("/banner", `{"text": ""}`)

	stop(shop.Process)
	v.agent("shop")
	words, _ := v.command("parley map set")
	v.Parley(words[1:]...).End(0)
	v.awaitBody("/banner", `{"text": "Closed"}`)
	stop(server)
}

// awaitBody waits until many requests in a row get want, since any process may answer.
func (v *visitor) awaitBody(path, want string) {
	v.t.Helper()
	testwait.For(v.t, want+" at "+path, func() bool {
		for range 20 {
			if _, body := v.request(http.MethodGet, path); body != want {
				return false
			}
		}
		return true
	})
}
