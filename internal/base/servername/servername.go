// Package servername tells from the name of an instance which server it belongs to.
package servername

import "strings"

// Of returns the name of an instance's server, which is usually the instance's own. vLLM has an instance NAME_dpRANK
// for each data-parallel rank, and with both roles also NAME_dpRANK.decode.
func Of(instance string) string {
	name := strings.TrimSuffix(instance, ".decode")
	bare := strings.TrimRight(name, "0123456789")
	if server, ok := strings.CutSuffix(bare, "_dp"); ok && bare != name && server != "" {
		return server
	}
	return instance
}
