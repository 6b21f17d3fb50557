// Package modelname compares the names of models, whose files may lie in another place at each server.
package modelname

import (
	"cmp"
	"path"
	"strings"
)

// Short returns a name without its folder or organisation, as model_name in python/kvferry/plugin/identity.py does for a path.
func Short(name string) string {
	for part := range strings.SplitSeq(name, "/") {
		if strings.HasPrefix(part, "models--") { // the hub's cache
			return part[strings.LastIndex(part, "--")+2:]
		}
	}
	return path.Base(name)
}

// Same reports whether two servers serve one model. A server announces its served name whole, unless that is also where it has
// loaded the model from. So one served name may arrive whole and short. Two whole names that only end alike, such as llama/v1
// and mistral/v1, are different models.
func Same(a, b string) bool { return a == b || a == Short(b) || b == Short(a) }

// Revision returns the revision that the hub takes for a given one. Where a user names none, vLLM says "main" if the hub or its
// cache has resolved the model's name, and nothing if the model is a folder, or the server is offline or was refused by the hub.
func Revision(given string) string { return cmp.Or(given, "main") }
