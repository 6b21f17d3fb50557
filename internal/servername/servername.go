// Package servername tells from the name of an instance which server it belongs to, and how a user changes that name.
package servername

import "strings"

// Taken ends the text of a refusal because another live engine has the same instance and rank. Such texts also come from other nodes.
const Taken = "two servers have one name, and each needs its own"

// IsTaken reports whether an error is such a refusal.
func IsTaken(err error) bool { return strings.Contains(err.Error(), Taken) }

// Setting returns what names a server. software is the name and version that its engine has stated, if any.
func Setting(software string) string {
	switch name, _, _ := strings.Cut(software, " "); name {
	case "vllm":
		return "engine_id in --kv-transfer-config"
	case "sglang":
		return "KVFERRY_NAME; with a node that you run yourself, --port; for a server on several hosts, --dist-init-addr"
	}
	return "the instance that its engine attaches"
}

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
