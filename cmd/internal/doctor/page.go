package doctor

import (
	"compress/gzip"
	"context"
	"embed"
	"encoding/json"
	"io"
	"net/http"
	"path"
	"strings"
)

//go:embed page
var pageFiles embed.FS

// mediaTypes is used instead of package mime, whose results depend on the machine's configuration.
var mediaTypes = map[string]string{".html": "text/html", ".css": "text/css", ".js": "text/javascript"}

const contentPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src data:; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

// Page serves the live page at "/" and its View at "/status.json". It has no
// authentication, so the server must check the Host header.
func Page(examine func(context.Context, Query) View) http.Handler {
	mux := http.NewServeMux()
	files, _ := pageFiles.ReadDir("page") // cannot fail for an embedded directory
	for _, file := range files {
		route := "GET /" + strings.Replace(file.Name(), "index.html", "{$}", 1)
		mux.HandleFunc(route, func(w http.ResponseWriter, _ *http.Request) {
			content, _ := pageFiles.ReadFile("page/" + file.Name())
			w.Header().Set("Content-Type", mediaTypes[path.Ext(file.Name())]+"; charset=utf-8")
			_, _ = w.Write(content)
		})
	}
	mux.HandleFunc("GET /status.json", func(w http.ResponseWriter, r *http.Request) {
		view := examine(r.Context(), Query{Live: true, Public: true, Work: true})
		w.Header().Set("Content-Type", "application/json")
		out := io.Writer(w)
		if len(view.Members)+len(view.Work.Groups) > 32 && strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
			w.Header().Set("Content-Encoding", "gzip")
			zipped := gzip.NewWriter(w)
			defer zipped.Close()
			out = zipped
		}
		_ = json.NewEncoder(out).Encode(view) // fails only if the viewer has disconnected
	})
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", contentPolicy)
		w.Header().Set("Cross-Origin-Resource-Policy", "same-origin")
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-store")
		mux.ServeHTTP(w, r)
	})
}
