package servers

import (
	"fmt"

	"kvferry/kv"
)

const scalesFlag = "quantization-param-path"

// judgeScales compares the files from which two SGLang servers load the scales of an fp8 cache. It does not read them.
func judgeScales(p, d *server) (reasons []kv.Reason, open []string) {
	ours, theirs := scalesFile(p), scalesFile(d)
	hidden := expansion.MatchString(ours+" "+theirs+" "+p.format+" "+d.format) || p.on(moreFlags) || d.on(moreFlags)
	// Most models look up their scales by the rank within --tp-size, and some by the rank of attention.
	sameSize, sameAttention := p.count("tp-size") == d.count("tp-size"), p.tp/p.cp == d.tp/d.cp
	reason := kv.Reason{Field: spelled(scalesFlag), Prefill: loadedScales(p), Decode: loadedScales(d)}
	text := fmt.Sprintf("agree in the scales of %s: prefill has %s, decode %s", reason.Field, reason.Prefill, reason.Decode)
	switch {
	case ours == theirs && (ours == "" || sameSize && sameAttention):
		return nil, nil
	case !hidden && (ours == "" || theirs == ""):
		reason.Text = "both sides must " + text
	case !hidden && ours == theirs && !sameSize && !sameAttention:
		reason.Text = "both sides must " + text + ": a file fits one size, and with another SGLang takes 1.0"
	default:
		return nil, []string{"whether both sides " + text}
	}
	return []kv.Reason{reason}, nil
}

// scalesFile returns the file of scales that a server may load, or "". SGLang reads it only with --kv-cache-dtype fp8_e4m3.
func scalesFile(s *server) string {
	return only(mayBeEqual(s.values["kv-cache-dtype"], "fp8_e4m3"), s.values[scalesFlag])
}

func loadedScales(s *server) string {
	if scalesFile(s) == "" {
		return "none"
	}
	return fmt.Sprintf("%s at --tp-size %d", scalesFile(s), s.count("tp-size"))
}
