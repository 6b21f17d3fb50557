package servers

import (
	"cmp"
	"fmt"
	"strconv"

	"kvferry/kv"
)

const pruningFlag = "video-pruning-rate"

var namesQwen25VL = named(`qwen2\.5-vl-\d+b`)

// isQwen25VL reports whether the model is one that every vLLM misplaces after pruning. Its name counts only without a configuration.
func isQwen25VL(s *server) bool {
	return s.config.hasClass("qwen25vlforconditionalgeneration") || s.config == nil && namesQwen25VL(baseName(s.name))
}

// pruningRate returns a server's rate, and false if that is a variable.
func pruningRate(s *server) (rate float64, isKnown bool) {
	rate, err := strconv.ParseFloat(s.given(pruningFlag, "0"), 64)
	return rate, err == nil
}

// refusesPruning reports whether a server decodes pruned videos of Qwen2.5-VL.
func refusesPruning(s *server) bool {
	rate, _ := pruningRate(s)
	return rate > 0 && !onlyProduces(s) && isQwen25VL(s)
}

// takesPictures reports whether a prefill server takes images or videos, and whether its command shows that.
func takesPictures(p *server) (takes, isKnown bool) {
	limit := func(kind string) string {
		return cmp.Or(p.values["limit-mm-per-prompt."+kind], p.values["limit-mm-per-prompt."+kind+".count"])
	}
	isTextOnly := p.on("language-model-only") || limit("image") == "0" && limit("video") == "0"
	isHidden := p.on(moreFlags) || p.on(maybeFlags) || expansion.MatchString(limit("image")+" "+limit("video"))
	return !isTextOnly || p.on("enable-mm-embeds"), !isHidden
}

// prunesApart reports whether pictures may meet unlike rates, and whether the commands show that they do. Even a text-only
// decode server continues a cache with pictures.
func prunesApart(p, d *server) (may, does bool) {
	ours, knowsOurs := pruningRate(p)
	theirs, knowsTheirs := pruningRate(d)
	takes, knowsPictures := takesPictures(p)
	may = takes && (ours != theirs || !knowsOurs || !knowsTheirs)
	return may, may && knowsOurs && knowsTheirs && knowsPictures
}

// unlikePruning returns a reason if only one server of Qwen2.5-VL prunes, and both start.
func unlikePruning(p, d *server) []kv.Reason {
	_, differ := prunesApart(p, d)
	if !differ || !isQwen25VL(p) || refusesPruning(p) || refusesPruning(d) {
		return nil
	}
	r := kv.Reason{Field: spelled(pruningFlag), Prefill: p.given(pruningFlag, "0"), Decode: d.given(pruningFlag, "0")}
	r.Text = fmt.Sprintf("%s is %s at prefill and %s at decode, want 0 on both servers for Qwen2.5-VL: "+
		"videos would fail, and some images get wrong positions", r.Field, r.Prefill, r.Decode)
	return []kv.Reason{r}
}

// mayRefusePruning reports whether a refusal depends on vLLM's version, on its class for the model, or on a variable.
func mayRefusePruning(p, d *server) bool {
	isRefused := refusesPruning(p) || refusesPruning(d) || unlikePruning(p, d) != nil
	mayDiffer, _ := prunesApart(p, d)
	return !isRefused && (mayDiffer || mayDecodePruned(p) || mayDecodePruned(d))
}

func mayDecodePruned(s *server) bool {
	rate, isKnown := pruningRate(s)
	return (rate > 0 || !isKnown) && !onlyProduces(s)
}
