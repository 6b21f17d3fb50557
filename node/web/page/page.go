// Package page serves the web page of a node. The page is plain ES modules, embedded in the program, and
// reads the HTTP API by relative URLs, so it also works under a path of a reverse proxy.
package page

import (
	"embed"
	"io/fs"
	"net/http"
)

//go:embed static
var static embed.FS

// policy restricts the page to its own node. It also makes the browser refuse to parse any string as
// markup, so text from users stays text even if a script has a mistake.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// Handler serves the page at / and its files beside it.
func Handler() http.Handler {
	root, _ := fs.Sub(static, "static") // fails only for an invalid name
	files := http.FileServerFS(root)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Security-Policy", policy)
		w.Header().Set("X-Content-Type-Options", "nosniff")
		w.Header().Set("Cache-Control", "no-cache") // an upgrade must not mix old and new modules
		files.ServeHTTP(w, r)
	})
}
